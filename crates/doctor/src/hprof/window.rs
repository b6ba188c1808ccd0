//! A read buffer of fixed size that slides over a heap dump. It grows only for a class dump, whose 16-bit counts bound its
//! size.

use std::io;

use super::source::Origin;

/// The number of bytes that are read from a heap dump at once.
pub(crate) const WINDOW: usize = 512 << 10;
/// The maximum size of the read buffer. It exceeds the largest class dump, which has three tables of 65,535 entries.
pub(crate) const MAX_WINDOW: usize = 4 << 20;

/// A buffered window over a dump's bytes.
#[derive(Debug)]
pub(crate) struct Window<'a> {
    origin: &'a Origin,
    buffer: Vec<u8>,
    from: usize,
    to: usize,
    /// The offset in the dump of the first unread byte in the buffer.
    at: u64,
    /// The offset at which reading stops.
    end: u64,
    /// Whether the end of the data was reached, so that nothing follows the buffered bytes.
    dry: bool,
}

impl<'a> Window<'a> {
    pub(crate) fn new(origin: &'a Origin) -> Self {
        Self { origin, buffer: vec![0; WINDOW], from: 0, to: 0, at: 0, end: u64::MAX, dry: false }
    }

    /// Moves to offset `at` of the dump. Reading will stop at offset `end`.
    pub(crate) fn seek(&mut self, at: u64, end: u64) {
        let ahead = at.wrapping_sub(self.at);
        if ahead <= (self.to - self.from) as u64 && at >= self.at {
            self.from += ahead as usize;
        } else {
            (self.from, self.to) = (0, 0);
        }
        self.at = at;
        self.end = end;
        self.dry = false;
    }

    pub(crate) fn at(&self) -> u64 {
        self.at
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        self.buffer.get(self.from..self.to).unwrap_or_default()
    }

    /// Makes at least `need` bytes available; false if the data ends before, or `need` is more than a window can hold.
    pub(crate) fn ensure(&mut self, need: usize) -> io::Result<bool> {
        if self.to - self.from >= need {
            return Ok(true);
        }
        if need > MAX_WINDOW {
            return Ok(false);
        }
        self.buffer.copy_within(self.from..self.to, 0);
        self.to -= self.from;
        self.from = 0;
        if self.buffer.len() < need {
            self.buffer.resize(need.next_power_of_two().min(MAX_WINDOW), 0);
        }
        while self.to < need && !self.dry {
            let place = self.at + self.to as u64;
            let room = self.buffer.len() - self.to;
            let most = room.min(usize::try_from(self.end.saturating_sub(place)).unwrap_or(usize::MAX));
            let count = if most == 0 {
                0
            } else {
                self.origin.fill(place, &mut self.buffer[self.to..self.to + most])?
            };
            self.to += count;
            self.dry = count < most || most == 0;
        }
        Ok(self.to >= need)
    }

    pub(crate) fn consume(&mut self, count: usize) {
        let count = count.min(self.to - self.from);
        self.from += count;
        self.at += count as u64;
    }

    /// Skips `count` bytes; false if the data ends first.
    pub(crate) fn skip(&mut self, count: u64) -> bool {
        if count <= (self.to - self.from) as u64 {
            self.consume(count as usize);
            return true;
        }
        (self.from, self.to, self.dry) = (0, 0, false);
        self.at = self.at.saturating_add(count);
        self.at <= self.end.min(self.origin.size_bytes)
    }
}

//! Sequential decompression of gzip with any number of members, from the beginning or from a recorded restart point.
//!
//! Member starts are recorded, and inside a member a copy of the decoder state is kept at intervals, so that a file which was
//! read once can be read from nearly any place, also one of a single member. Corruption ends the data. Input is untrusted.

use std::io;
use std::sync::Arc;

use super::inflate::{Inflater, Status};
use super::source::Store;
use crate::language::{Text, text};

/// The magic bytes with which every gzip member begins.
pub(super) const GZIP: [u8; 2] = [0x1f, 0x8b];
/// The number of compressed bytes that are read from the file at once.
const INPUT: usize = 128 << 10;
/// The maximum number of decompressed bytes that one step produces.
const OUTPUT: usize = 256 << 10;
/// The initial distance between restart points in a member, in decompressed bytes.
const POINT_BYTES: u64 = 4 << 20;
/// The maximum number of restart points inside gzip members, each of which takes about 48 KiB. Beyond this, every second
/// point is dropped.
const MAX_INSIDE: usize = 192;
/// The maximum number of gzip members whose start is recorded as a restart point. Later members are reached by decompressing
/// from the last recorded one.
const MAX_MEMBERS: usize = 1 << 20;

/// A restart point for decompression, with its offsets in the file and in the decompressed data.
#[derive(Debug, Clone)]
pub(super) struct Point {
    pub(super) stored_at: u64,
    pub(super) at: u64,
    /// The saved decoder state, if the restart point is inside a gzip member.
    pub(super) inside: Option<Arc<Inflater>>,
}

impl Point {
    /// A restart point at the beginning of a gzip member.
    pub(super) fn member(stored_at: u64, at: u64) -> Self {
        Self { stored_at, at, inside: None }
    }
}

/// A buffered reader of the compressed file.
#[derive(Debug)]
pub(super) struct Stored {
    file: Arc<Store>,
    bytes: Vec<u8>,
    unread: std::ops::Range<usize>,
    /// The position in the compressed file of the first byte that has not been consumed.
    at: u64,
}

impl Stored {
    pub(super) fn from(file: &Arc<Store>, at: u64) -> Self {
        Self { file: Arc::clone(file), bytes: vec![0; INPUT], unread: 0..0, at }
    }

    fn seek(&mut self, at: u64) {
        (self.unread, self.at) = (0..0, at);
    }

    /// Returns the unread compressed bytes, refilling the buffer if it is empty. The result is empty only at the end of the
    /// file.
    fn rest(&mut self) -> io::Result<&[u8]> {
        while self.unread.is_empty() {
            match self.file.read_at(&mut self.bytes, self.at) {
                Ok(0) => break,
                Ok(count) => self.unread = 0..count,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(self.bytes.get(self.unread.clone()).unwrap_or_default())
    }

    /// Decompresses into the non-empty buffer `output`, and returns the number of bytes written and the decompressor's
    /// status. Returns `None` if the file ends inside the gzip member.
    fn inflate(&mut self, inflater: &mut Inflater, output: &mut [u8]) -> io::Result<Option<(usize, Status)>> {
        let (read, written, status) = inflater.run(self.rest()?, output);
        self.unread.start += read;
        self.at += read as u64;
        Ok((read + written > 0 || status != Status::More).then_some((written, status)))
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    Head,
    Body,
    Over,
}

/// Decompresses a gzip file sequentially, one gzip member after another.
#[derive(Debug)]
pub(super) struct Decoder {
    stored: Stored,
    inflater: Inflater,
    /// A scratch buffer for decompressed bytes that are skipped.
    scratch: Vec<u8>,
    /// The current read offset in the decompressed data.
    at: u64,
    state: State,
    points: Option<Points>,
    problem: Option<Text>,
}

/// The recorded points at which gzip decompression can restart, in order.
#[derive(Debug)]
pub(super) struct Points {
    pub(super) list: Vec<Point>,
    pub(super) members: usize,
    inside: usize,
    every: u64,
}

impl Points {
    pub(super) fn new() -> Self {
        Self { list: Vec::new(), members: 0, inside: 0, every: POINT_BYTES }
    }

    pub(super) fn member(&mut self, stored_at: u64, at: u64) {
        self.members += 1;
        if self.members <= MAX_MEMBERS {
            self.list.push(Point::member(stored_at, at));
        }
    }

    fn is_due(&self, at: u64) -> bool {
        self.list.last().is_none_or(|last| at - last.at >= self.every)
    }

    fn inside(&mut self, point: Point) {
        self.list.push(point);
        self.inside += 1;
        if self.inside > MAX_INSIDE {
            self.every *= 2;
            let mut number = 0;
            self.list.retain(|point| {
                number += u32::from(point.inside.is_some());
                point.inside.is_none() || number % 2 == 0
            });
            self.inside = self.list.iter().filter(|point| point.inside.is_some()).count();
        }
    }
}

impl Decoder {
    /// Starts decompressing at a restart point. If `points` is given, further restart points are recorded in it.
    pub(super) fn from(file: &Arc<Store>, point: &Point, points: Option<Points>) -> io::Result<Self> {
        let mut decoder = Self {
            stored: Stored::from(file, point.stored_at),
            inflater: Inflater::new()?,
            scratch: Vec::new(),
            at: 0,
            state: State::Head,
            points,
            problem: None,
        };
        decoder.seek(point)?;
        Ok(decoder)
    }

    /// Moves the gzip decoder to `point`, a saved position from which decompression can resume.
    pub(super) fn seek(&mut self, point: &Point) -> io::Result<()> {
        self.state = match &point.inside {
            Some(saved) => {
                self.inflater = saved.try_clone()?;
                State::Body
            }
            None => State::Head,
        };
        self.stored.seek(point.stored_at);
        (self.at, self.problem) = (point.at, None);
        Ok(())
    }

    /// The offset of the next byte in the decompressed data.
    pub(super) fn at(&self) -> u64 {
        self.at
    }

    pub(super) fn problem(&self) -> Option<&Text> {
        self.problem.as_ref()
    }

    /// Returns the recorded points, the final offset and the corruption found, if any.
    pub(super) fn into_parts(self) -> (Option<Points>, u64, Option<Text>) {
        (self.points, self.at, self.problem)
    }

    /// Reads up to `into.len()` bytes; returns 0 at the end.
    pub(super) fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let (start, length) = (self.at, into.len().min(OUTPUT));
        while self.at == start && length > 0 {
            match self.state {
                State::Over => break,
                State::Head => self.head()?,
                State::Body => self.body(&mut into[..length])?,
            }
        }
        Ok((self.at - start) as usize)
    }

    /// Skips up to `most` decompressed bytes and returns how many it skipped, which is 0 at the end of the data.
    pub(super) fn skip(&mut self, most: u64) -> io::Result<u64> {
        let mut scratch = std::mem::take(&mut self.scratch);
        scratch.resize(OUTPUT, 0);
        let count = self.read(&mut scratch[..most.min(OUTPUT as u64) as usize]);
        self.scratch = scratch;
        Ok(count? as u64)
    }

    fn over(&mut self, problem: Option<Text>) {
        self.state = State::Over;
        self.problem = problem;
    }

    fn fails(&mut self, what: Text) {
        let (stored_at, inflated) = (self.stored.at, self.at);
        self.over(Some(text!(
            "{what} near byte {stored_at} of the file, after {inflated} decompressed bytes",
            "{what}：在文件第 {stored_at} 字节附近，已解压 {inflated} 字节";
            what
        )));
    }

    fn head(&mut self) -> io::Result<()> {
        let stored_at = self.stored.at;
        let rest = self.stored.rest()?;
        if rest.iter().all(|byte| *byte == 0) {
            self.over(None);
        } else if rest.iter().zip(GZIP).all(|(byte, magic)| *byte == magic) {
            if let Some(points) = &mut self.points {
                points.member(stored_at, self.at);
            }
            self.inflater.reset();
            self.state = State::Body;
        } else {
            self.over(Some(text!(
                "the data after the gzip stream, at byte {stored_at}, is not gzip",
                "第 {stored_at} 字节处 gzip 数据之后的内容不是 gzip"
            )));
        }
        Ok(())
    }

    fn body(&mut self, into: &mut [u8]) -> io::Result<()> {
        let Some((written, status)) = self.stored.inflate(&mut self.inflater, into)? else {
            self.fails(text!("the gzip data is truncated", "gzip 数据被截断"));
            return Ok(());
        };
        self.at += written as u64;
        match status {
            Status::More => {
                if let Some(points) = self.points.as_mut().filter(|points| points.is_due(self.at)) {
                    let inside = Some(Arc::new(self.inflater.try_clone()?));
                    points.inside(Point { stored_at: self.stored.at, at: self.at, inside });
                }
            }
            Status::End => self.state = State::Head,
            Status::Corrupt(why) => {
                self.fails(text!("the gzip data is corrupt ({why})", "gzip 数据已损坏（{why}）"))
            }
        }
        Ok(())
    }
}

/// Decompresses the whole member at `stored_at` into the start of `out`; returns its length and its end in the file. `None` if it
/// is longer than `most`, corrupt, or not a member.
pub(super) fn member(
    stored: &mut Stored,
    stored_at: u64,
    out: &mut Vec<u8>,
    most: usize,
) -> io::Result<Option<(usize, u64)>> {
    stored.seek(stored_at);
    let mut inflater = Inflater::new()?;
    let mut at = 0;
    while at < most {
        if at == out.len() {
            out.resize(most, 0);
        }
        match stored.inflate(&mut inflater, &mut out[at..])? {
            Some((written, Status::More)) => at += written,
            Some((written, Status::End)) => return Ok(Some((at + written, stored.at))),
            _ => break,
        }
    }
    Ok(None)
}

//! Reads the fields of one frame as they arrive, never past its end. Produce requests are parsed this way,
//! because the memory budget does not limit their size. Input is untrusted.

use std::future::poll_fn;
use std::task::{Poll, ready};

use weir_budget::ChunkChain;

use super::receive::{ReceiveError, Receiver, SMALL_BYTES};

/// The longest string that a streamed request may carry, in bytes. Kafka's topic names have at most 249.
const MAX_STRING_BYTES: usize = 512;
// A string is buffered together with its length, which has up to five bytes.
const _: () = assert!(MAX_STRING_BYTES + 5 <= SMALL_BYTES);

/// Why reading a streamed request failed. The connection must be closed.
#[derive(Debug, thiserror::Error)]
pub enum FrameError {
    /// The connection was closed or failed while the request was being read.
    #[error(transparent)]
    Receive(#[from] ReceiveError),
    /// The frame's bytes are not a valid request of the API version that its header names.
    #[error("malformed request: {what} {value} at {remaining} bytes before the end of the frame")]
    Malformed {
        /// The name of the malformed field.
        what: &'static str,
        /// The value that was read from the malformed field.
        value: i64,
        /// The number of bytes left in the frame after the malformed field.
        remaining: usize,
    },
}

/// The unread part of a frame, which may still be arriving.
#[derive(Debug)]
pub struct Frame<'a> {
    receiver: &'a mut Receiver,
    remaining: usize,
}

impl<'a> Frame<'a> {
    /// Treats the next `remaining` bytes of `receiver` as one frame.
    pub fn new(receiver: &'a mut Receiver, remaining: usize) -> Self {
        Frame { receiver, remaining }
    }

    /// The connection's receiver that this frame is read from, for operations that do not read.
    pub fn receiver(&mut self) -> &mut Receiver {
        self.receiver
    }

    /// Bytes of the frame that have not been read.
    pub fn remaining(&self) -> usize {
        self.remaining
    }

    fn malformed(&self, what: &'static str, value: i64) -> FrameError {
        FrameError::Malformed { what, value, remaining: self.remaining }
    }

    fn claim(&mut self, what: &'static str, count: usize) -> Result<(), FrameError> {
        match self.remaining.checked_sub(count) {
            Some(rest) => {
                self.remaining = rest;
                Ok(())
            }
            None => Err(self.malformed(what, count as i64)),
        }
    }

    /// Reads one short field. `parse` gets the frame's bytes that have arrived, and the number of all that it has left.
    fn field<T>(
        &mut self,
        what: &'static str,
        parse: impl Fn(&[u8], usize) -> Parsed<T>,
    ) -> impl Future<Output = Result<T, FrameError>> {
        let mut awaited = None;
        poll_fn(move |context| {
            loop {
                let arrived = self.receiver.available();
                match parse(&arrived[..arrived.len().min(self.remaining)], self.remaining) {
                    Ok((value, size)) => {
                        self.take_arrived(size);
                        return Poll::Ready(Ok(value));
                    }
                    Err(Unparsed::Needs(size)) if size <= self.remaining => {
                        ready!(self.receiver.poll_missing(context, size, &mut awaited))?;
                    }
                    Err(Unparsed::Needs(size)) => return Poll::Ready(Err(self.malformed(what, size as i64))),
                    Err(Unparsed::Invalid { value, size }) => {
                        self.take_arrived(size);
                        return Poll::Ready(Err(self.malformed(what, value)));
                    }
                }
            }
        })
    }

    /// Reads a 16-bit integer from the frame.
    pub fn i16(&mut self, what: &'static str) -> impl Future<Output = Result<i16, FrameError>> {
        self.field(what, |bytes, _| fixed(bytes, i16::from_be_bytes))
    }

    /// Reads a 32-bit integer from the frame.
    pub fn i32(&mut self, what: &'static str) -> impl Future<Output = Result<i32, FrameError>> {
        self.field(what, |bytes, _| fixed(bytes, i32::from_be_bytes))
    }

    /// Reads a 64-bit integer from the frame.
    pub fn i64(&mut self, what: &'static str) -> impl Future<Output = Result<i64, FrameError>> {
        self.field(what, |bytes, _| fixed(bytes, i64::from_be_bytes))
    }

    /// The 16 bytes of a topic id.
    pub fn uuid(&mut self, what: &'static str) -> impl Future<Output = Result<[u8; 16], FrameError>> {
        self.field(what, |bytes, _| fixed(bytes, |id| id))
    }

    /// Reads an unsigned varint from the frame.
    pub fn uvarint(&mut self, what: &'static str) -> impl Future<Output = Result<u32, FrameError>> {
        self.field(what, |bytes, _| uvarint(bytes))
    }

    /// Number of elements of an array; a null array reads as empty.
    pub fn array_length(
        &mut self,
        what: &'static str,
        flexible: bool,
    ) -> impl Future<Output = Result<usize, FrameError>> {
        self.field(what, move |bytes, left| {
            length(bytes, left, flexible, Width::Int).map(|(count, size)| (count.unwrap_or(0), size))
        })
    }

    /// Reads the length prefix of a bytes field; `None` for null.
    pub fn bytes_length(
        &mut self,
        what: &'static str,
        flexible: bool,
    ) -> impl Future<Output = Result<Option<usize>, FrameError>> {
        self.field(what, move |bytes, left| length(bytes, left, flexible, Width::Int))
    }

    /// Reads the length prefix of a string; `None` for null.
    pub fn string_length(
        &mut self,
        what: &'static str,
        flexible: bool,
    ) -> impl Future<Output = Result<Option<usize>, FrameError>> {
        self.field(what, move |bytes, left| length(bytes, left, flexible, Width::Short))
    }

    /// Reads a string of at most 512 bytes from the frame. Returns `None` for a null string.
    pub fn string(
        &mut self,
        what: &'static str,
        flexible: bool,
    ) -> impl Future<Output = Result<Option<String>, FrameError>> {
        self.field(what, move |bytes, left| string(bytes, left, flexible))
    }

    /// Skips a string of any length without buffering it. Returns false if the string is null.
    pub async fn skip_string(&mut self, what: &'static str, flexible: bool) -> Result<bool, FrameError> {
        let length = self.string_length(what, flexible).await?;
        self.skip(length.unwrap_or(0)).await?;
        Ok(length.is_some())
    }

    /// Reads past a section of tagged fields. No produce version has a tag that a broker needs.
    pub async fn skip_tags(&mut self, flexible: bool) -> Result<(), FrameError> {
        if !flexible {
            return Ok(());
        }
        let count = self.uvarint("number of tagged fields").await?;
        let mut previous = None;
        for _ in 0..count {
            let tag = self.uvarint("tag").await?;
            if previous.is_some_and(|previous| tag <= previous) {
                return Err(self.malformed("unordered tag", i64::from(tag)));
            }
            previous = Some(tag);
            let size = self.uvarint("size of tagged field").await? as usize;
            self.skip(size).await?;
        }
        Ok(())
    }

    /// Waits for `count` bytes of the frame (at most [`SMALL_BYTES`]), and returns them without consuming
    /// them.
    pub async fn peek(&mut self, what: &'static str, count: usize) -> Result<&[u8], FrameError> {
        debug_assert!(count <= SMALL_BYTES);
        if count > self.remaining {
            return Err(self.malformed(what, count as i64));
        }
        self.receiver.ensure(count).await?;
        Ok(&self.receiver.available()[..count])
    }

    /// Returns the frame's next `count` bytes without consuming them, or `None` if they have not all arrived.
    pub fn arrived(&self, count: usize) -> Option<&[u8]> {
        self.receiver.available().get(..count).filter(|_| count <= self.remaining)
    }

    /// Consumes `count` bytes that [`Frame::arrived`] has returned.
    pub fn take_arrived(&mut self, count: usize) {
        self.remaining -= count;
        self.receiver.consume(count);
    }

    /// Reads bytes of the frame that have already arrived, without waiting; 0 if there are none.
    pub fn read_arrived(&mut self, out: &mut [u8]) -> Result<usize, FrameError> {
        let most = out.len().min(self.remaining);
        let count = self.receiver.read_arrived(&mut out[..most])?;
        self.remaining -= count;
        Ok(count)
    }

    /// Waits for bytes of the frame and reads them into `out`, which must not be empty. Returns how many. Cancel-safe.
    pub async fn read(&mut self, what: &'static str, out: &mut [u8]) -> Result<usize, FrameError> {
        if out.len() > self.remaining {
            return Err(self.malformed(what, out.len() as i64));
        }
        let count = self.receiver.read(out).await?;
        self.remaining -= count;
        Ok(count)
    }

    /// Fills the buffers of `chain` with the next bytes of the frame, which must have that many left.
    pub async fn read_chain(
        &mut self,
        chain: &mut ChunkChain,
        on_bytes: impl FnMut(&ChunkChain),
    ) -> Result<(), FrameError> {
        self.claim("records", chain.missing())?;
        Ok(self.receiver.read_chain(chain, on_bytes).await?)
    }

    /// Reads past `count` bytes without holding them.
    pub async fn skip(&mut self, count: usize) -> Result<(), FrameError> {
        self.claim("bytes to skip", count)?;
        Ok(self.receiver.skip(count).await?)
    }

    /// Checks that the frame is fully read. Trailing bytes mean that the peer uses another schema.
    pub fn finish(&self) -> Result<(), FrameError> {
        if self.remaining > 0 {
            return Err(self.malformed("trailing bytes", self.remaining as i64));
        }
        Ok(())
    }
}

#[derive(Clone, Copy)]
enum Width {
    Short,
    Int,
}

/// A field's value and its size in bytes.
type Parsed<T> = Result<(T, usize), Unparsed>;

enum Unparsed {
    /// The field has at least this many bytes.
    Needs(usize),
    Invalid {
        value: i64,
        size: usize,
    },
}

fn fixed<const N: usize, T>(bytes: &[u8], value: impl Fn([u8; N]) -> T) -> Parsed<T> {
    bytes.first_chunk().map(|it| (value(*it), N)).ok_or(Unparsed::Needs(N))
}

fn uvarint(bytes: &[u8]) -> Parsed<u32> {
    let mut value = 0_u32;
    for (index, &byte) in bytes.iter().enumerate() {
        if index == 4 && byte > 0x0f {
            return Err(Unparsed::Invalid { value: value.into(), size: index + 1 });
        }
        value |= u32::from(byte & 0x7f) << (7 * index);
        if byte & 0x80 == 0 {
            return Ok((value, index + 1));
        }
    }
    Err(Unparsed::Needs(bytes.len() + 1))
}

/// Parses a length prefix, `None` for null. The result never exceeds the bytes of the frame that follow it.
fn length(bytes: &[u8], left: usize, flexible: bool, width: Width) -> Parsed<Option<usize>> {
    let (value, size) = match width {
        _ if flexible => uvarint(bytes).map(|(value, size)| (i64::from(value) - 1, size))?,
        Width::Short => fixed(bytes, |it| i16::from_be_bytes(it).into())?,
        Width::Int => fixed(bytes, |it| i32::from_be_bytes(it).into())?,
    };
    match usize::try_from(value) {
        Ok(length) if length <= left - size => Ok((Some(length), size)),
        Err(_) if value == -1 => Ok((None, size)),
        _ => Err(Unparsed::Invalid { value, size }),
    }
}

fn string(bytes: &[u8], left: usize, flexible: bool) -> Parsed<Option<String>> {
    match length(bytes, left, flexible, Width::Short)? {
        (None, size) => Ok((None, size)),
        (Some(length), size) if length > MAX_STRING_BYTES => {
            Err(Unparsed::Invalid { value: length as i64, size })
        }
        (Some(length), size) => {
            let text = bytes.get(size..size + length).ok_or(Unparsed::Needs(size + length))?;
            Ok((Some(String::from_utf8_lossy(text).into_owned()), size + length))
        }
    }
}

//! Errors of decoding and encoding. Offsets (`at`) count from the start of the reader's buffer.

use thiserror::Error;

/// Why bytes were refused. Every variant can be caused by a peer or a file; none is a bug of ours.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum DecodeError {
    /// A value or a length reaches beyond the end of the frame.
    #[error("{needed} bytes are needed at byte {at}, {available} are left")]
    Truncated {
        /// The position in the buffer at which the truncated value starts.
        at: usize,
        /// The bytes that the value needs.
        needed: u64,
        /// The number of bytes left in the frame.
        available: usize,
    },
    /// A varint has no end within its five (ten) bytes, or bits beyond 32 (64).
    #[error("varint at byte {at} is longer than {max_bytes} bytes or wider than its type")]
    BadVarint {
        /// The byte position at which the invalid varint starts.
        at: usize,
        /// Most bytes a varint of this type has.
        max_bytes: usize,
    },
    /// A length or count is negative (and not the -1 of null) or above 2^31-1.
    #[error("length {length} at byte {at} is out of range")]
    BadLength {
        /// The position of the length field.
        at: usize,
        /// The invalid length or count that was read.
        length: i64,
    },
    /// A field is null although this version of the message does not allow null there.
    #[error("null at byte {at} in a field that is not nullable")]
    UnexpectedNull {
        /// The byte position in the buffer of the length that marks the field as null.
        at: usize,
    },
    /// A string is longer than Kafka's limit.
    #[error("string of {length} bytes at byte {at}, the limit is {limit}")]
    StringTooLong {
        /// The position of the length field.
        at: usize,
        /// The string's length in bytes (after replacement of malformed UTF-8).
        length: usize,
        /// The longest string that Kafka allows, in bytes.
        limit: usize,
    },
    /// Tags are not in ascending order, or one occurs twice.
    #[error("tag {tag} at byte {at} follows tag {previous}")]
    TagOrder {
        /// The byte position of the tag that is out of order or repeated.
        at: usize,
        /// The tag number that is out of order or repeated.
        tag: u32,
        /// The number of the tag that precedes the misplaced one.
        previous: u32,
    },
    /// A tagged field's value is shorter or longer than its declared size, or that reaches beyond the frame.
    #[error("the value of tag {tag} at byte {at} does not have its declared size of {declared} bytes")]
    TagSize {
        /// The position in the buffer at which the tagged field's value starts.
        at: usize,
        /// The number of the tagged field whose size is wrong.
        tag: u32,
        /// The size in bytes that the tagged field declares.
        declared: usize,
    },
    /// A known tag in a version that does not have it.
    #[error("tag {tag} is not part of version {version}")]
    TagNotInVersion {
        /// The tag number that this version of the message does not have.
        tag: u32,
        /// The message's version.
        version: i16,
    },
    /// The frame has trailing bytes after the end of the message.
    #[error("{count} bytes are left after the message, at byte {at}")]
    TrailingBytes {
        /// The position in the buffer at which the message ended.
        at: usize,
        /// The number of bytes left in the frame after the message.
        count: usize,
    },
    /// This version of the message is not supported.
    #[error("{message} has versions {min} to {max}, not {version}")]
    UnsupportedVersion {
        /// The name of the Kafka message that was being decoded.
        message: &'static str,
        /// The unsupported message version that was requested.
        version: i16,
        /// The lowest supported version.
        min: i16,
        /// The highest supported version.
        max: i16,
    },
    /// A number that identifies a type, such as a record type, is unknown.
    #[error("unknown {what} {value}")]
    UnknownType {
        /// The kind of type that the unknown number should identify, for the error message.
        what: &'static str,
        /// The number that was read and that matches no known type or version.
        value: i64,
    },
    /// The decoded value would need more memory than the reader may spend. Not the peer's fault by itself:
    /// lease at least `needed` bytes (it is a lower bound; doubling the limit converges fast) and decode again.
    #[error("the decoded message needs {needed} bytes or more, the limit is {limit}")]
    OverBudget {
        /// The bytes charged to the decode budget so far, including the allocation that did not fit.
        needed: usize,
        /// The decode budget: the most bytes that the reader may allocate.
        limit: usize,
    },
}

impl DecodeError {
    pub(crate) fn check_version(message: &'static str, version: i16, min: i16, max: i16) -> Result<(), Self> {
        if (min..=max).contains(&version) {
            Ok(())
        } else {
            Err(Self::UnsupportedVersion { message, version, min, max })
        }
    }
}

/// Why a value cannot be written at a version. Always a mistake of the caller, never of a peer; Kafka's classes
/// throw at the same places.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum EncodeError {
    /// This version of the message is not supported.
    #[error("{message} has versions {min} to {max}, not {version}")]
    UnsupportedVersion {
        /// The name of the Kafka message that was being encoded.
        message: &'static str,
        /// The unsupported message version that was requested.
        version: i16,
        /// The lowest supported version.
        min: i16,
        /// The highest supported version.
        max: i16,
    },
    /// A field is set that the version does not have, and dropping it would change the meaning.
    #[error("{field} is set but version {version} does not have it")]
    FieldNotInVersion {
        /// The field, as `Struct.field`.
        field: &'static str,
        /// The message version being encoded, which lacks the field.
        version: i16,
    },
    /// A field is null although the message version being encoded does not allow null there.
    #[error("{field} is null, which version {version} does not allow")]
    NullNotAllowed {
        /// The name of the null field, in the form `Struct.field`.
        field: &'static str,
        /// The message version being encoded, in which the field is not nullable.
        version: i16,
    },
    /// A string, byte field or list is longer than its length field allows.
    #[error("length {length} is above the limit {limit}")]
    TooLong {
        /// The length of the string, byte field or list that is too long.
        length: usize,
        /// The largest length that the field can encode.
        limit: usize,
    },
    /// An unknown tagged field, which was kept from decoding, has the same tag number as a known field of the message.
    #[error("raw tag {tag} has the number of a known field")]
    TagConflict {
        /// The tag number that both a known and an unknown field use.
        tag: u32,
    },
}

impl EncodeError {
    pub(crate) fn check_version(message: &'static str, version: i16, min: i16, max: i16) -> Result<(), Self> {
        if (min..=max).contains(&version) {
            Ok(())
        } else {
            Err(Self::UnsupportedVersion { message, version, min, max })
        }
    }
}

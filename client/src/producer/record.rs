//! A record to send.

use std::borrow::Cow;

use weir_protocol::records::NewRecord;

type RawHeader<'a> = (&'a [u8], Option<&'a [u8]>);

/// A record to send. It borrows its data, which [`Producer::send`](crate::Producer::send) copies into a batch.
#[derive(Debug, Clone)]
#[must_use]
pub struct ProducerRecord<'a> {
    pub(super) topic: &'a str,
    pub(super) partition: Option<i32>,
    pub(super) timestamp_ms: Option<i64>,
    pub(super) key: Option<&'a [u8]>,
    value: Option<&'a [u8]>,
    headers: Cow<'a, [RawHeader<'a>]>,
}

impl<'a> ProducerRecord<'a> {
    /// A record for `topic` with a null key and a null value.
    #[inline]
    pub fn new(topic: &'a str) -> Self {
        Self {
            topic,
            partition: None,
            timestamp_ms: None,
            key: None,
            value: None,
            headers: Cow::Borrowed(&[]),
        }
    }

    /// Sets the key. It selects the partition as in Java: `murmur2(key) % partitions`.
    pub fn key(self, key: &'a (impl AsRef<[u8]> + ?Sized)) -> Self {
        self.nullable_key(Some(key.as_ref()))
    }

    /// Sets the value. A record without one is a tombstone.
    pub fn value(self, value: &'a (impl AsRef<[u8]> + ?Sized)) -> Self {
        self.nullable_value(Some(value.as_ref()))
    }

    /// Sets the key, or makes it null. Records without a key fill a batch for one partition, then move to another.
    #[inline]
    pub fn nullable_key(mut self, key: Option<&'a [u8]>) -> Self {
        self.key = key;
        self
    }

    /// Sets the value, or makes it null.
    #[inline]
    pub fn nullable_value(mut self, value: Option<&'a [u8]>) -> Self {
        self.value = value;
        self
    }

    /// Sends the record to this partition, regardless of its key.
    #[inline]
    pub fn partition(mut self, partition: i32) -> Self {
        self.partition = Some(partition);
        self
    }

    /// Sets the time in milliseconds since the epoch, or -1 for a record without a timestamp. Default: the time of `send`.
    #[inline]
    pub fn timestamp_ms(mut self, timestamp_ms: i64) -> Self {
        self.timestamp_ms = Some(timestamp_ms);
        self
    }

    /// Adds a header. This allocates; [`Self::headers`] does not.
    pub fn header(mut self, key: &'a str, value: &'a (impl AsRef<[u8]> + ?Sized)) -> Self {
        self.headers.to_mut().push((key.as_bytes(), Some(value.as_ref())));
        self
    }

    /// Adds headers as pairs of a key, which should be UTF-8, and a nullable value.
    #[inline]
    pub fn headers(mut self, headers: &'a [(&'a [u8], Option<&'a [u8]>)]) -> Self {
        if self.headers.is_empty() {
            self.headers = Cow::Borrowed(headers);
        } else {
            self.headers.to_mut().extend(headers);
        }
        self
    }

    #[inline]
    pub(super) fn fields(&self) -> NewRecord<'_> {
        NewRecord::new(self.key, self.value, &self.headers)
    }
}

//! The encoding of requests and responses, which Java's `Output` and `Input` mirror.
//!
//! Numbers are big-endian. Bytes, strings and lists start with a 32-bit length, which is -1 for null. Both sides come from one
//! jar, so a malformed request is our own bug and panics.

use std::time::Duration;

use weir_bridge::{OffsetAndMetadata, Offsets, TopicPartition};

pub(crate) struct Reader<'a>(pub(crate) &'a [u8]);

impl<'a> Reader<'a> {
    fn array<const N: usize>(&mut self) -> [u8; N] {
        let (first, rest) = self.0.split_first_chunk().expect("the request is truncated");
        self.0 = rest;
        *first
    }

    pub(crate) fn flag(&mut self) -> bool {
        self.array() != [0]
    }

    pub(crate) fn i32(&mut self) -> i32 {
        i32::from_be_bytes(self.array())
    }

    pub(crate) fn i64(&mut self) -> i64 {
        i64::from_be_bytes(self.array())
    }

    pub(crate) fn epoch(&mut self) -> Option<i32> {
        Some(self.i32()).filter(|epoch| *epoch >= 0)
    }

    pub(crate) fn timeout(&mut self) -> Duration {
        Duration::from_nanos(self.i64() as u64)
    }

    pub(crate) fn bytes(&mut self) -> &'a [u8] {
        let len = self.i32() as usize;
        let (bytes, rest) = self.0.split_at(len);
        self.0 = rest;
        bytes
    }

    pub(crate) fn str(&mut self) -> &'a str {
        str::from_utf8(self.bytes()).expect("Java encodes valid UTF-8")
    }

    pub(crate) fn string(&mut self) -> String {
        self.str().to_owned()
    }

    pub(crate) fn list<T>(&mut self, mut read: impl FnMut(&mut Self) -> T) -> Vec<T> {
        (0..self.i32()).map(|_| read(self)).collect()
    }

    pub(crate) fn partition(&mut self) -> TopicPartition {
        TopicPartition::new(self.str(), self.i32())
    }

    pub(crate) fn partitions(&mut self) -> Vec<TopicPartition> {
        self.list(Self::partition)
    }

    pub(crate) fn offsets(&mut self) -> Offsets {
        Offsets::from_iter(self.list(|reader| {
            let partition = reader.partition();
            let mut offset = OffsetAndMetadata::new(reader.i64());
            offset.leader_epoch = reader.epoch();
            offset.metadata = reader.string();
            (partition, offset)
        }))
    }
}

#[derive(Default)]
pub(crate) struct Writer(Vec<u8>);

impl Writer {
    /// Creates a writer and fills it by calling `write`.
    pub(crate) fn of(write: impl FnOnce(&mut Self) -> &mut Self) -> Self {
        let mut writer = Self::default();
        write(&mut writer);
        writer
    }

    pub(crate) fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    pub(crate) fn reserve(&mut self, size_bytes: usize) {
        self.0.reserve(size_bytes);
    }

    pub(crate) fn clear(&mut self) {
        self.0.clear();
    }

    #[inline]
    pub(crate) fn raw(&mut self, bytes: &[u8]) -> &mut Self {
        self.0.extend_from_slice(bytes);
        self
    }

    pub(crate) fn flag(&mut self, value: bool) -> &mut Self {
        self.raw(&[value.into()])
    }

    #[inline]
    pub(crate) fn i32(&mut self, value: i32) -> &mut Self {
        self.raw(&value.to_be_bytes())
    }

    #[inline]
    pub(crate) fn i64(&mut self, value: i64) -> &mut Self {
        self.raw(&value.to_be_bytes())
    }

    #[inline]
    pub(crate) fn length(&mut self, bytes: Option<&[u8]>) -> &mut Self {
        self.i32(bytes.map_or(-1, |bytes| bytes.len() as i32))
    }

    pub(crate) fn bytes(&mut self, bytes: &[u8]) -> &mut Self {
        self.length(Some(bytes)).raw(bytes)
    }

    pub(crate) fn str(&mut self, text: &str) -> &mut Self {
        self.bytes(text.as_bytes())
    }

    pub(crate) fn nullable(&mut self, text: Option<&str>) -> &mut Self {
        match text {
            Some(text) => self.str(text),
            None => self.length(None),
        }
    }

    pub(crate) fn list<T>(
        &mut self,
        items: impl IntoIterator<Item = T, IntoIter: ExactSizeIterator>,
        mut write: impl FnMut(&mut Self, T) -> &mut Self,
    ) -> &mut Self {
        let items = items.into_iter();
        self.i32(items.len() as i32);
        items.fold(self, |writer, item| write(writer, item))
    }

    pub(crate) fn partition(&mut self, partition: &TopicPartition) -> &mut Self {
        self.str(&partition.topic).i32(partition.partition)
    }

    pub(crate) fn partitions(&mut self, partitions: &[TopicPartition]) -> &mut Self {
        self.list(partitions, |out, partition| out.partition(partition))
    }

    pub(crate) fn offsets(&mut self, offsets: &Offsets) -> &mut Self {
        self.list(offsets, |out, (partition, offset)| {
            out.partition(partition)
                .i64(offset.offset)
                .i32(offset.leader_epoch.unwrap_or(-1))
                .str(&offset.metadata)
        })
    }
}

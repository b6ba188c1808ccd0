//! Produce requests that send one batch again and again from one copy in memory.

use std::time::Duration;

use weir_protocol::messages::k00_produce::{ProduceRequest, ProduceResponse};
use weir_protocol::messages::{ApiKey, ErrorCode};
use weir_protocol::records::{BatchBuilder, Codec};
use weir_protocol::wire::{
    Counter, EncodeError, Sink, put_array_len, put_bytes_len, put_empty_tags, put_i16, put_i32,
    put_nullable_string, put_string,
};

use super::LoadError;
use super::client::Client;

/// The Produce version that is sent. It uses the flexible encoding and identifies topics by name.
const VERSION: i16 = 9;
/// A batch up to this size is sent in the same socket write as the request bytes that precede it.
const SMALL_BATCH_BYTES: usize = 16 * 1024;

/// A Produce request that sends the same batch to the partitions 0 to `partitions` - 1 of a topic.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Produce<'a> {
    pub(crate) topic: &'a str,
    /// The number of partitions to which each request sends the batch.
    pub(crate) partitions: i32,
    /// The request's `acks`: -1, 0 or 1.
    pub(crate) acks: i16,
    /// A whole batch with its header.
    pub(crate) batch: &'a [u8],
}

impl Produce<'_> {
    fn put_start(&self, w: &mut dyn Sink) -> Result<(), EncodeError> {
        put_nullable_string(w, true, None)?;
        put_i16(w, self.acks);
        put_i32(w, 30_000);
        put_array_len(w, true, Some(1))?;
        put_string(w, true, self.topic)?;
        put_array_len(w, true, Some(self.partitions as usize))
    }

    fn put_partition(&self, w: &mut dyn Sink, index: i32) -> Result<(), EncodeError> {
        put_i32(w, index);
        put_bytes_len(w, true, Some(self.batch.len()))
    }

    /// Writes the empty tagged fields that follow the batch of partition `index` in the Produce request.
    fn put_end(&self, w: &mut dyn Sink, index: i32) {
        put_empty_tags(w);
        if index == self.partitions - 1 {
            // After the last partition, write the empty tagged fields of the topic and of the request.
            put_empty_tags(w);
            put_empty_tags(w);
        }
    }

    /// The size of the Produce request's body, in bytes.
    pub(crate) fn body_bytes(&self) -> Result<usize, LoadError> {
        let mut count = Counter::default();
        self.put_start(&mut count)?;
        for index in 0..self.partitions {
            self.put_partition(&mut count, index)?;
            count.0 += self.batch.len();
            self.put_end(&mut count, index);
        }
        Ok(count.0)
    }

    /// Sends the Produce request like [`Self::send`], but fails if sending it and receiving the response takes longer than
    /// `timeout`.
    pub(crate) async fn send_within(&self, client: &mut Client, timeout: Duration) -> Result<(), LoadError> {
        let late = LoadError::TimedOut { api: ApiKey::Produce, seconds: timeout.as_secs() };
        tokio::time::timeout(timeout, self.send(client)).await.unwrap_or(Err(late))
    }

    /// Sends the request and reads its response. It fails with the first error code in the response.
    pub(crate) async fn send(&self, client: &mut Client) -> Result<(), LoadError> {
        let (writer, mut pending) = (&mut client.connection.writer, Vec::new());
        let sent = writer.begin(ApiKey::Produce, VERSION, &mut pending)?;
        let size = (pending.len() - 4 + self.body_bytes()?) as i32;
        pending[..4].copy_from_slice(&size.to_be_bytes());
        self.put_start(&mut pending)?;
        for index in 0..self.partitions {
            self.put_partition(&mut pending, index)?;
            if self.batch.len() <= SMALL_BATCH_BYTES {
                pending.extend_from_slice(self.batch);
            } else {
                writer.write(&pending).await?;
                writer.write(self.batch).await?;
                pending.clear();
            }
            self.put_end(&mut pending, index);
        }
        writer.write(&pending).await?;
        first_error(client.receive::<ProduceRequest>(sent).await?)
    }
}

/// The first error in a response, if there is one.
fn first_error(response: ProduceResponse) -> Result<(), LoadError> {
    for topic in response.responses {
        for partition in topic.partition_responses {
            if partition.error_code != ErrorCode::NONE {
                return Err(LoadError::Refused {
                    api: ApiKey::Produce,
                    what: format!("{}-{}", topic.name, partition.index),
                    code: partition.error_code,
                    message: partition.error_message,
                });
            }
        }
    }
    Ok(())
}

/// An uncompressed batch of nearly `bytes` bytes, never more, with records of 1 KiB.
pub(crate) fn batch_of(bytes: usize, now_ms: i64) -> Result<Vec<u8>, LoadError> {
    const VALUE: [u8; 1000] = [b'w'; 1000];
    /// The maximum encoded size of one generated record, including its value and length fields.
    const RECORD_BYTES: usize = 1020;
    const HEADER_BYTES: usize = weir_protocol::records::HEADER_SIZE_BYTES;
    let mut builder = BatchBuilder::new(Codec::None);
    for _ in 0..bytes.saturating_sub(HEADER_BYTES) / RECORD_BYTES {
        builder.append(now_ms, None, Some(&VALUE), &[])?;
    }
    Ok(builder.build()?)
}

//! Decodes the tagged fields of a Fetch response as they arrive. Input is untrusted.

use weir_net::{Frame, FrameError};

/// The tagged fields that follow a partition's records, from version 12.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct PartitionTags {
    /// The last epoch that the fetcher's log shares with the leader's, and its end offset.
    pub diverging_epoch: Option<(i32, i64)>,
    /// The broker id and the leader epoch of the partition's current leader.
    pub current_leader: Option<(i32, i32)>,
    /// The end offset and the epoch of a snapshot that the fetcher must load.
    pub snapshot_id: Option<(i64, i32)>,
}

impl PartitionTags {
    pub(super) async fn read(frame: &mut Frame<'_>) -> Result<Self, FrameError> {
        let (mut tags, mut section) = (Self::default(), Section::begin(frame).await?);
        while let Some(tag) = section.next(frame).await? {
            match tag {
                0 => {
                    tags.diverging_epoch =
                        known(frame.i32("diverging epoch").await?, frame.i64("its end offset").await?)
                }
                1 => {
                    tags.current_leader =
                        known(frame.i32("leader id").await?, frame.i32("leader epoch").await?)
                }
                2 => {
                    tags.snapshot_id =
                        known(frame.i64("snapshot offset").await?, frame.i32("snapshot epoch").await?)
                }
                _ => {}
            }
        }
        Ok(tags)
    }
}

/// Returns the two values of a tagged field as a pair, or `None` if both have their default of -1.
fn known<A: Copy + Into<i64>, B: Copy + Into<i64>>(first: A, second: B) -> Option<(A, B)> {
    ((first.into(), second.into()) != (-1, -1)).then_some((first, second))
}

/// Reads the tagged fields of a response of version 16 or later, and returns the host and the port of one node (KIP-951).
pub(super) async fn endpoint(
    frame: &mut Frame<'_>,
    node_id: i32,
) -> Result<Option<(String, i32)>, FrameError> {
    let (mut found, mut section) = (None, Section::begin(frame).await?);
    while let Some(tag) = section.next(frame).await? {
        for _ in 0..if tag == 0 { frame.array_length("node endpoints", true).await? } else { 0 } {
            let id = frame.i32("node id").await?;
            let (host, port) = (frame.string("host", true).await?, frame.i32("port").await?);
            frame.skip_string("rack", true).await?;
            frame.skip_tags(true).await?;
            found = found.or(host.filter(|_| id == node_id).zip(Some(port)));
        }
    }
    Ok(found)
}

/// A section of tagged fields. The caller may read any prefix of each value.
struct Section {
    fields_left: u32,
    previous: Option<u32>,
    /// The number of bytes in the frame after the value of the current tagged field.
    after_value: usize,
}

impl Section {
    async fn begin(frame: &mut Frame<'_>) -> Result<Self, FrameError> {
        let fields_left = frame.uvarint("number of tagged fields").await?;
        Ok(Self { fields_left, previous: None, after_value: frame.remaining() })
    }

    async fn next(&mut self, frame: &mut Frame<'_>) -> Result<Option<u32>, FrameError> {
        let remaining = frame.remaining();
        let malformed = |what, value: u32| FrameError::Malformed { what, value: value.into(), remaining };
        let unread = remaining.checked_sub(self.after_value);
        frame.skip(unread.ok_or(malformed("truncated tag", self.previous.unwrap_or(0)))?).await?;
        if self.fields_left == 0 {
            return Ok(None);
        }
        self.fields_left -= 1;
        let (tag, size) = (frame.uvarint("tag").await?, frame.uvarint("size of tagged field").await?);
        if self.previous.replace(tag) >= Some(tag) {
            return Err(malformed("unordered tag", tag));
        }
        self.after_value =
            frame.remaining().checked_sub(size as usize).ok_or(malformed("size of tagged field", size))?;
        Ok(Some(tag))
    }
}

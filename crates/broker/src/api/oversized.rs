//! Records a request that exceeds `socket.request.max.bytes`, from its first bytes.

use weir_net::ConnectionState;
use weir_protocol::messages::ApiKey;
use weir_protocol::wire::{DecodeError, Reader, Uuid};

use super::context::{FIXED_HEADER_BYTES, client_id};
use super::sizes::Origin;
use super::table;
use crate::broker::Broker;
use crate::telemetry::largest::Outcome;

/// Reports a request that exceeds `socket.request.max.bytes`, using only the first bytes (`prefix`) that arrived together
/// with its size. Nothing more is read.
pub(super) fn note_oversized(
    broker: &Broker,
    connection: &ConnectionState,
    request_bytes: usize,
    prefix: &[u8],
) {
    let api = supported_api(prefix).map(|(api, _)| api);
    let origin = Origin { connection, api, client_id: api.map_or("", |_| client_id(prefix)) };
    let by_id;
    let batch = match first_batch(prefix) {
        Some((TopicRef::Name(name), bytes)) => Some((name, bytes)),
        Some((TopicRef::Id(id), bytes)) => {
            by_id = broker.replicas.topics.by_id(id);
            Some((by_id.as_ref().map_or("", |topic| &topic.name), bytes))
        }
        None => None,
    };
    origin.record(broker, request_bytes, batch, Outcome::Oversized);
}

fn supported_api(prefix: &[u8]) -> Option<(ApiKey, i16)> {
    let mut reader = Reader::new(prefix, 0);
    let (api, version) = (table::find(reader.i16().ok()?)?, reader.i16().ok()?);
    api.versions.contains(version).then_some((api.key, version))
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum TopicRef<'a> {
    Name(&'a str),
    Id(Uuid),
}

/// Parses the topic and the declared size of the first batch from the start of a Produce request. Returns `None` if `prefix`
/// is too short or begins another request. Input is untrusted.
pub(crate) fn first_batch(prefix: &[u8]) -> Option<(TopicRef<'_>, u32)> {
    fn string<'a>(reader: &mut Reader<'a>, flexible: bool) -> Result<&'a [u8], DecodeError> {
        let length = reader.length16(flexible)?;
        reader.take(length.unwrap_or(0))
    }
    let (_, version) = supported_api(prefix).filter(|(api, _)| *api == ApiKey::Produce)?;
    let flexible = ApiKey::Produce.is_flexible(version);
    let mut reader = Reader::new(prefix.get(FIXED_HEADER_BYTES..)?, 0);
    let _client_id = string(&mut reader, false).ok()?;
    if flexible {
        let _no_tagged_fields = reader.uvarint().ok().filter(|count| *count == 0)?;
    }
    let _transactional_id = string(&mut reader, flexible).ok()?;
    let (_acks, _timeout_ms) = (reader.i16().ok()?, reader.i32().ok()?);
    let _topics = reader.length32(flexible).ok()?.filter(|count| *count > 0)?;
    let topic = match version {
        13.. => TopicRef::Id(reader.uuid().ok()?),
        _ => TopicRef::Name(std::str::from_utf8(string(&mut reader, flexible).ok()?).ok()?),
    };
    let _partitions = reader.length32(flexible).ok()?.filter(|count| *count > 0)?;
    let _index = reader.i32().ok()?;
    Some((topic, reader.length32(flexible).ok()?? as u32))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;
    use weir_protocol::wire::{put_array_len, put_empty_tags, put_i32, put_string, put_uuid};

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig {
            rng_seed: RngSeed::Fixed(weir_testkit::seed()),
            failure_persistence: None,
            ..ProptestConfig::default()
        })]

        #[test]
        fn the_first_batch_is_found_only_in_a_prefix_that_reaches_it(
            version in 3..=13_i16,
            topic in "[a-z.]{1,249}",
            id in any::<[u8; 16]>(),
            bytes in 0..i32::MAX as u32,
        ) {
            let flexible = ApiKey::Produce.is_flexible(version);
            let mut frame = [[0, 0], version.to_be_bytes(), [0, 0], [0, 7]].concat();
            put_string(&mut frame, false, "client").unwrap();
            if flexible {
                put_empty_tags(&mut frame);
            }
            put_string(&mut frame, flexible, "transaction").unwrap();
            frame.extend([0, 1, 0, 0, 0, 9]);
            put_array_len(&mut frame, flexible, Some(1)).unwrap();
            match version {
                13.. => put_uuid(&mut frame, Uuid(id)),
                _ => put_string(&mut frame, flexible, &topic).unwrap(),
            }
            put_array_len(&mut frame, flexible, Some(1)).unwrap();
            put_i32(&mut frame, 0);
            put_array_len(&mut frame, flexible, Some(bytes as usize)).unwrap();
            let expected = if version >= 13 { TopicRef::Id(Uuid(id)) } else { TopicRef::Name(&topic) };
            prop_assert_eq!(first_batch(&frame), Some((expected, bytes)));
            prop_assert!((0..frame.len()).all(|end| first_batch(&frame[..end]).is_none()));
        }
    }
}

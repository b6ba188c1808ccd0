//! The subscriptions and assignments that members of a classic group exchange. Input is untrusted.

use std::sync::Arc;

use weir_protocol::messages::{
    ConsumerProtocolAssignment, ConsumerProtocolAssignmentTopicPartition, ConsumerProtocolSubscription,
    ConsumerProtocolSubscriptionTopicPartition,
};
use weir_protocol::wire::{DecodeError, EncodeError, Reader};

use crate::group::assignor::{Assignor, Subscriber};
use crate::group::shared::Partitions;
use crate::group::subscription::Topics;
use crate::partition::by_topic;
use crate::{Error, Result, TopicPartition};

/// The newest supported version of the consumer protocol's subscription and assignment. Later versions only append fields,
/// so they are read as this one.
const VERSION: i16 = 3;

pub(super) fn encode_subscription(
    assignor: Assignor,
    topics: &Topics,
    owned: &Partitions,
    generation: i32,
    rack_id: Option<String>,
) -> Result<Vec<u8>> {
    let subscription = ConsumerProtocolSubscription {
        topics: topics.iter().map(ToString::to_string).collect(),
        // Java leaders before 3.4 read the generation only from the user data.
        user_data: (assignor == Assignor::CooperativeSticky).then(|| generation.to_be_bytes().to_vec()),
        owned_partitions: grouped(owned)
            .map(|(topic, partitions)| ConsumerProtocolSubscriptionTopicPartition { topic, partitions })
            .collect(),
        generation_id: generation,
        rack_id,
    };
    versioned(|bytes| subscription.encode(bytes, VERSION))
}

/// Decodes a subscription. The result has no member id and no instance id.
pub(super) fn decode_subscription(assignor: Assignor, bytes: &[u8]) -> Result<Subscriber, DecodeError> {
    let version = reader(bytes).i16()?.min(VERSION);
    let decode = |version| ConsumerProtocolSubscription::decode(&mut reader(&bytes[2..]), version);
    // Tolerate a subscription that lacks the fields of version 1, because some clients announce version 1 and write version
    // 0.
    let subscription = decode(version).or_else(|error| if version == 1 { decode(0) } else { Err(error) })?;
    let generation = match subscription.user_data {
        Some(data) if assignor == Assignor::CooperativeSticky && subscription.generation_id < 0 => {
            sticky_generation(&data).unwrap_or(-1)
        }
        _ => subscription.generation_id,
    };
    Ok(Subscriber {
        topics: subscription.topics.into_iter().map(Arc::from).collect(),
        owned: flattened(
            subscription.owned_partitions.into_iter().map(|entry| (entry.topic, entry.partitions)),
        ),
        generation,
        ..Subscriber::default()
    })
}

/// Reads the generation from the sticky assignor's user data. Java writes only the generation; librdkafka and franz-go write
/// their previous assignment before it.
fn sticky_generation(user_data: &[u8]) -> Result<i32, DecodeError> {
    let mut reader = reader(user_data);
    if user_data.len() > 4 {
        reader.array(false, 0, 6, ConsumerProtocolSubscriptionTopicPartition::decode)?;
    }
    reader.i32()
}

pub(super) fn encode_assignment(partitions: &Partitions) -> Result<Vec<u8>> {
    let assigned_partitions = grouped(partitions)
        .map(|(topic, partitions)| ConsumerProtocolAssignmentTopicPartition { topic, partitions })
        .collect();
    versioned(|bytes| {
        ConsumerProtocolAssignment { assigned_partitions, user_data: None }.encode(bytes, VERSION)
    })
}

pub(crate) fn decode_assignment(bytes: &[u8]) -> Result<Partitions, DecodeError> {
    // Empty bytes mean an empty assignment: the coordinator sends them to a member that the group's leader left out.
    if bytes.is_empty() {
        return Ok(Partitions::new());
    }
    // Every version of an encoded assignment begins with the partitions. The user data after them is not read, because no
    // supported assignor needs it.
    let mut reader = reader(bytes);
    reader.i16()?;
    let topics = reader.array(false, 0, 6, ConsumerProtocolAssignmentTopicPartition::decode)?;
    Ok(flattened(topics.into_iter().map(|entry| (entry.topic, entry.partitions))))
}

/// A reader whose allocations are limited to a constant multiple of the input, which is itself within `control.memory`.
fn reader(bytes: &[u8]) -> Reader<'_> {
    Reader::new(bytes, bytes.len().saturating_mul(64).max(4096))
}

fn versioned(encode: impl FnOnce(&mut Vec<u8>) -> Result<(), EncodeError>) -> Result<Vec<u8>> {
    let mut bytes = VERSION.to_be_bytes().to_vec();
    encode(&mut bytes)
        .map_err(|error| Error::Usage(format!("cannot encode the member's metadata: {error}")))?;
    Ok(bytes)
}

fn grouped(partitions: &Partitions) -> impl Iterator<Item = (String, Vec<i32>)> {
    by_topic(partitions.iter().map(|partition| (partition.topic.clone(), partition.partition))).into_iter()
}

fn flattened(topics: impl Iterator<Item = (String, Vec<i32>)>) -> Partitions {
    let expand = |(topic, indexes): (String, Vec<i32>)| {
        let topic: Arc<str> = topic.into();
        indexes
            .into_iter()
            .filter(|index| *index >= 0)
            .map(move |index| TopicPartition::new(topic.clone(), index))
    };
    topics.flat_map(expand).collect()
}

/// Decodes `bytes` as a subscription and as an assignment, and checks that what it accepts survives a round trip.
pub(crate) fn fuzz(bytes: &[u8]) {
    if let Ok(partitions) = decode_assignment(bytes) {
        let encoded = encode_assignment(&partitions).expect("a decoded assignment can be encoded");
        assert_eq!(decode_assignment(&encoded).ok(), Some(partitions));
    }
    let assignor = Assignor::CooperativeSticky;
    if let Ok(member) = decode_subscription(assignor, bytes) {
        let encoded = encode_subscription(assignor, &member.topics, &member.owned, member.generation, None)
            .expect("a decoded subscription can be encoded");
        assert_eq!(decode_subscription(assignor, &encoded).ok(), Some(member));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STICKY: Assignor = Assignor::CooperativeSticky;
    const TOPICS: &[u8] = b"\0\0\0\x01\0\x01t";
    /// An encoded list of owned partitions that has only partition 2 of the topic `t`.
    const OWNED: &[u8] = b"\0\0\0\x01\0\x01t\0\0\0\x01\0\0\0\x02";
    const SEVEN: &[u8] = b"\0\0\0\x07";
    const NULL: &[u8] = b"\xff\xff\xff\xff";

    fn member(generation: i32) -> Subscriber {
        let owned = [TopicPartition::new("t", 2)].into();
        Subscriber { topics: ["t".into()].into(), owned, generation, ..Subscriber::default() }
    }

    fn java_v3() -> Vec<u8> {
        [b"\0\x03", TOPICS, b"\0\0\0\x04", SEVEN, OWNED, SEVEN, b"\0\x01r"].concat()
    }

    #[test]
    fn a_subscription_has_javas_layout() {
        let Subscriber { topics, owned, .. } = member(7);
        assert_eq!(encode_subscription(STICKY, &topics, &owned, 7, Some("r".into())).unwrap(), java_v3());
        assert_eq!(encode_assignment(&owned).unwrap(), [b"\0\x03", OWNED, NULL].concat());
    }

    #[test]
    fn the_generation_is_found_wherever_a_client_puts_it() {
        let java_v1 = [b"\0\x01", TOPICS, b"\0\0\0\x04", SEVEN, OWNED].concat();
        let librdkafka_v1 = [b"\0\x01", TOPICS, b"\0\0\0\x13", OWNED, SEVEN, OWNED].concat();
        let future = [b"\0\x09", TOPICS, NULL, OWNED, SEVEN, b"\xff\xffmore"].concat();
        for bytes in [java_v3(), java_v1, librdkafka_v1, future] {
            assert_eq!(decode_subscription(STICKY, &bytes).unwrap(), member(7), "{bytes:?}");
        }
        let foreign_user_data = [b"\0\x01", TOPICS, b"\0\0\0\x05hello", OWNED].concat();
        assert_eq!(decode_subscription(STICKY, &foreign_user_data).unwrap(), member(-1));
    }

    #[test]
    fn old_and_mislabelled_subscriptions_are_read() {
        for version in [b"\0\0", b"\0\x01"] {
            let decoded = decode_subscription(Assignor::Range, &[version, TOPICS, NULL].concat()).unwrap();
            assert_eq!(decoded, Subscriber { owned: Partitions::new(), ..member(-1) });
        }
        assert_eq!(decode_assignment(b"").unwrap(), Partitions::new());
    }

    #[test]
    fn mutated_input_is_rejected_or_survives_a_round_trip() {
        let mut rng = weir_testkit::rng();
        for _ in 0..20_000 {
            let mut bytes = if rng.bool() { java_v3() } else { [b"\0\0", OWNED, NULL].concat() };
            for _ in 0..rng.usize(..4) {
                let index = rng.usize(..bytes.len());
                bytes[index] = [0, 1, 0xff, rng.u8(..)][rng.usize(..4)];
            }
            bytes.truncate(rng.usize(..bytes.len() * 3));
            fuzz(&bytes);
        }
    }
}

//! OffsetFetch: the committed offsets of groups, of named partitions or of all.
//!
//! Method: the response is encoded straight from the shards, group by group under the shard's lock, once to count and once
//! to write, so that no copy of the offsets is held. With `require_stable`, an offset that an open transaction has
//! committed is UNSTABLE_OFFSET_COMMIT (KIP-447).

use std::sync::Arc;

use weir_coordinator::{CommittedOffset, OffsetsView};
use weir_metadata::acl::{Operation, Resource};
use weir_metadata::image::MetadataImage;
use weir_protocol::messages::k09_offset_fetch::{OffsetFetchRequest, OffsetFetchRequestGroup};
use weir_protocol::messages::{ApiKey, ErrorCode};
use weir_protocol::wire::{
    EncodeError, Sink, Uuid, put_array_len, put_empty_tags, put_i32, put_i64, put_string, put_uuid,
};

use crate::api::error::ConnectionError;
use crate::api::request::Request;
use crate::api::response::{Part, Response};
use crate::broker::Broker;
use crate::coordinators::errors::{consumer_code, group_code};
use crate::security::authorizer::Access;

/// From this version on a request names several groups.
const FIRST_WITH_GROUPS: i16 = 8;
/// From this version on, topics are identified by id.
const FIRST_BY_ID: i16 = 10;
/// From this version on, the response has a group-level error code.
const FIRST_WITH_GROUP_ERROR: i16 = 2;
/// From this version on an offset has its leader epoch.
const FIRST_WITH_EPOCH: i16 = 5;
/// The offset that is reported if none is committed.
const NO_OFFSET: i64 = -1;

pub(crate) async fn handle(mut request: Request) -> Result<Option<Response>, ConnectionError> {
    let asked = request.decode(OffsetFetchRequest::decode)?;
    let version = request.version;
    // The response is encoded one group at a time, so lease memory only for the group with the most requested topics.
    let groups = asked.groups.iter().filter_map(|group| group.topics.as_ref().map(Vec::len));
    let most = groups.chain(asked.topics.as_ref().map(Vec::len)).max().unwrap_or(0);
    request.lease_more(most.saturating_mul(size_of::<AskedTopic<'_>>())).await?;
    let broker = Arc::clone(&request.broker);
    let image = broker.image();
    let body = Body {
        broker: &broker,
        image: &image,
        access: request.access(),
        version,
        requires_stable: asked.require_stable,
    };
    body.audit(&asked).await;
    let groups = if version < FIRST_WITH_GROUPS { 1 } else { asked.groups.len() };
    Ok(Some(request.respond_with_items(groups, |part, w| body.encode(part, w, &asked)).await?))
}

/// The requested partitions of one topic, independent of the request version.
struct AskedTopic<'a> {
    /// The topic's name, or `None` if the request gave an unknown topic id.
    name: Option<&'a str>,
    id: Uuid,
    partitions: &'a [i32],
}

struct Body<'a> {
    broker: &'a Broker,
    image: &'a MetadataImage,
    access: Access,
    version: i16,
    requires_stable: bool,
}

impl Body<'_> {
    fn is_flexible(&self) -> bool {
        ApiKey::OffsetFetch.is_flexible(self.version)
    }

    /// Logs authorization denials here, once, because the response encoder runs several times.
    async fn audit(&self, asked: &OffsetFetchRequest) {
        if self.version < FIRST_WITH_GROUPS {
            let topics = asked.topics.iter().flatten().map(|topic| Resource::Topic(&topic.name));
            if self.access.check(Operation::Describe, Resource::Group(&asked.group_id)).is_ok() {
                self.access.audit(Operation::Describe, topics).await;
            }
        }
        for group in asked.groups.iter().filter(|_| !self.access.is_unrestricted()) {
            if self.access.check(Operation::Describe, Resource::Group(&group.group_id)).is_ok() {
                for topic in self.asked_topics(group).into_iter().flatten().filter_map(|topic| topic.name) {
                    let _ = self.access.check(Operation::Describe, Resource::Topic(topic));
                }
            }
            tokio::task::coop::consume_budget().await;
        }
    }

    fn may_describe(&self, topic: &str) -> bool {
        self.access.allows(Operation::Describe, Resource::Topic(topic))
    }

    fn encode(&self, part: Part, w: &mut dyn Sink, asked: &OffsetFetchRequest) -> Result<(), EncodeError> {
        let (version, flexible) = (self.version, self.is_flexible());
        match part {
            Part::Head => {
                if version >= 3 {
                    put_i32(w, 0);
                }
                if version >= FIRST_WITH_GROUPS {
                    put_array_len(w, flexible, Some(asked.groups.len()))?;
                }
            }
            Part::Item(_) if version < FIRST_WITH_GROUPS => {
                let topics: Option<Vec<AskedTopic<'_>>> = asked.topics.as_ref().map(|topics| {
                    let each = topics.iter().map(|topic| AskedTopic {
                        name: Some(&topic.name),
                        id: Uuid::default(),
                        partitions: &topic.partition_indexes,
                    });
                    each.collect()
                });
                let code = self.group(w, &asked.group_id, (None, -1), topics)?;
                if version >= FIRST_WITH_GROUP_ERROR {
                    w.put_error(code.0);
                }
            }
            Part::Item(index) => {
                let Some(group) = asked.groups.get(index) else { return Ok(()) };
                put_string(w, flexible, &group.group_id)?;
                let member = (group.member_id.as_deref(), group.member_epoch);
                let code = self.group(w, &group.group_id, member, self.asked_topics(group))?;
                w.put_error(code.0);
                put_empty_tags(w);
            }
            Part::Tail if flexible => put_empty_tags(w),
            Part::Tail => {}
        }
        Ok(())
    }

    fn asked_topics<'a>(&'a self, group: &'a OffsetFetchRequestGroup) -> Option<Vec<AskedTopic<'a>>> {
        let topics = group.topics.as_ref()?;
        let known = |id: Uuid| self.image.topics().by_id(id).map(|topic| topic.name());
        let each = topics.iter().map(|topic| AskedTopic {
            name: if self.version >= FIRST_BY_ID { known(topic.topic_id) } else { Some(&topic.name) },
            id: topic.topic_id,
            partitions: &topic.partition_indexes,
        });
        Some(each.collect())
    }

    /// Writes the topics of one group and returns its error code.
    fn group(
        &self,
        w: &mut dyn Sink,
        group_id: &str,
        (member_id, member_epoch): (Option<&str>, i32),
        topics: Option<Vec<AskedTopic<'_>>>,
    ) -> Result<ErrorCode, EncodeError> {
        let failed = |w: &mut dyn Sink, code| {
            match &topics {
                // This version has no group-level error code, so each partition carries the error.
                Some(topics) if self.version < FIRST_WITH_GROUP_ERROR => self.refused(w, topics, code)?,
                _ => put_array_len(w, self.is_flexible(), Some(0))?,
            }
            Ok(code)
        };
        if !self.access.allows(Operation::Describe, Resource::Group(group_id)) {
            return failed(w, ErrorCode::GROUP_AUTHORIZATION_FAILED);
        }
        let slot = match self.broker.coordinators.groups.home(group_id) {
            Ok(slot) => slot,
            Err(code) => return failed(w, code),
        };
        self.broker.coordinators.groups.look(&slot, |shard| match shard.offsets(group_id) {
            Err(error) => failed(w, group_code(&error)),
            Ok(offsets) => {
                let is_unstable = |topic: &str, index| {
                    self.requires_stable && shard.is_offset_pending(group_id, topic, index)
                };
                if let Some(Err(error)) = shard
                    .find_consumer_group(group_id)
                    .map(|it| it.validate_fetch(member_id, member_epoch))
                    .or_else(|| {
                        Some(shard.find_typed_group(group_id)?.validate_fetch(member_id, member_epoch))
                    })
                {
                    return failed(w, consumer_code(&error));
                }
                match &topics {
                    Some(topics) => self.some(w, offsets, is_unstable, topics)?,
                    None => self.all(w, offsets, is_unstable)?,
                }
                Ok(ErrorCode::NONE)
            }
        })
    }

    fn id_of(&self, name: &str) -> Option<Uuid> {
        self.image.topics().by_name(name).map(|topic| topic.id())
    }

    fn topic_key(&self, w: &mut dyn Sink, name: &str, id: Uuid) -> Result<(), EncodeError> {
        if self.version >= FIRST_BY_ID {
            put_uuid(w, id);
            return Ok(());
        }
        put_string(w, self.is_flexible(), name)
    }

    fn partition(
        &self,
        w: &mut dyn Sink,
        index: i32,
        offset: Option<&CommittedOffset>,
        code: ErrorCode,
    ) -> Result<(), EncodeError> {
        put_i32(w, index);
        put_i64(w, offset.map_or(NO_OFFSET, |offset| offset.offset));
        if self.version >= FIRST_WITH_EPOCH {
            put_i32(w, offset.map_or(-1, |offset| offset.leader_epoch));
        }
        put_string(w, self.is_flexible(), offset.map_or("", |offset| &offset.metadata))?;
        w.put_error(code.0);
        if self.is_flexible() {
            put_empty_tags(w);
        }
        Ok(())
    }

    fn offset(
        &self,
        w: &mut dyn Sink,
        index: i32,
        offset: Option<&CommittedOffset>,
        is_unstable: bool,
    ) -> Result<(), EncodeError> {
        let code = if is_unstable { ErrorCode::UNSTABLE_OFFSET_COMMIT } else { ErrorCode::NONE };
        self.partition(w, index, offset.filter(|_| !is_unstable), code)
    }

    fn end_of_topic(&self, w: &mut dyn Sink) {
        if self.is_flexible() {
            put_empty_tags(w);
        }
    }

    fn refused(
        &self,
        w: &mut dyn Sink,
        topics: &[AskedTopic<'_>],
        code: ErrorCode,
    ) -> Result<(), EncodeError> {
        put_array_len(w, self.is_flexible(), Some(topics.len()))?;
        topics.iter().try_for_each(|topic| self.refused_topic(w, topic, code))
    }

    fn refused_topic(
        &self,
        w: &mut dyn Sink,
        topic: &AskedTopic<'_>,
        code: ErrorCode,
    ) -> Result<(), EncodeError> {
        self.topic_key(w, topic.name.unwrap_or_default(), topic.id)?;
        put_array_len(w, self.is_flexible(), Some(topic.partitions.len()))?;
        topic.partitions.iter().try_for_each(|index| self.partition(w, *index, None, code))?;
        self.end_of_topic(w);
        Ok(())
    }

    fn some(
        &self,
        w: &mut dyn Sink,
        offsets: OffsetsView<'_>,
        is_unstable: impl Fn(&str, i32) -> bool,
        topics: &[AskedTopic<'_>],
    ) -> Result<(), EncodeError> {
        put_array_len(w, self.is_flexible(), Some(topics.len()))?;
        for topic in topics {
            let Some(name) = topic.name.filter(|name| self.may_describe(name)) else { continue };
            self.topic_key(w, name, topic.id)?;
            put_array_len(w, self.is_flexible(), Some(topic.partitions.len()))?;
            let id = self.id_of(name).unwrap_or_default();
            for index in topic.partitions {
                self.offset(w, *index, offsets.get_current(name, id, *index), is_unstable(name, *index))?;
            }
            self.end_of_topic(w);
        }
        // As in Kafka, topics that are unknown or denied come last.
        topics.iter().try_for_each(|topic| match topic.name {
            None => self.refused_topic(w, topic, ErrorCode::UNKNOWN_TOPIC_ID),
            Some(name) if self.may_describe(name) => Ok(()),
            Some(_) => self.refused_topic(w, topic, ErrorCode::TOPIC_AUTHORIZATION_FAILED),
        })
    }

    fn all(
        &self,
        w: &mut dyn Sink,
        offsets: OffsetsView<'_>,
        is_unstable: impl Fn(&str, i32) -> bool,
    ) -> Result<(), EncodeError> {
        let included = || {
            offsets.by_topic().filter_map(|(name, partitions)| {
                // If topics are identified by id, a topic that no longer has an id is omitted.
                let id = self.id_of(name).or((self.version < FIRST_BY_ID).then_some(Uuid::ZERO))?;
                // The offsets of an earlier topic with this name remain until their tombstones are written.
                let current = partitions
                    .iter()
                    .filter(move |(index, _)| offsets.get_current(name, id, *index).is_some());
                (self.may_describe(name) && current.clone().next().is_some()).then_some((name, id, current))
            })
        };
        put_array_len(w, self.is_flexible(), Some(included().count()))?;
        for (name, id, partitions) in included() {
            self.topic_key(w, name, id)?;
            put_array_len(w, self.is_flexible(), Some(partitions.clone().count()))?;
            for (index, offset) in partitions {
                self.offset(w, *index, Some(offset), is_unstable(name, *index))?;
            }
            self.end_of_topic(w);
        }
        Ok(())
    }
}

//! Metadata: brokers, topics and partitions, and the creation of topics on demand.
//!
//! Method: the response is encoded topic by topic from an immutable image, once to count and once while it is sent, so that
//! a cluster of any size costs a window and one partition's values.
//!
//! While all brokers are fenced, each lists itself in Metadata responses. Kafka lists none, after which librdkafka never
//! reconnects.

use std::collections::BTreeSet;
use std::sync::Arc;

use weir_metadata::acl::{Operation, Resource};
use weir_metadata::controller::validate_topic_name;
use weir_metadata::image::{MetadataImage, NO_LEADER, TopicImage};
use weir_protocol::messages::k03_metadata::{
    MetadataRequest, MetadataRequestTopic, MetadataResponseBroker, MetadataResponsePartition,
    MetadataResponseTopic,
};
use weir_protocol::messages::{ApiKey, ErrorCode};
use weir_protocol::wire::{
    EncodeError, Sink, put_array_len, put_bool, put_empty_tags, put_i32, put_long_array, put_nullable_string,
    put_string, put_uuid,
};

use crate::api::error::ConnectionError;
use crate::api::request::{Request, Shared};
use crate::api::response::{Part, Response};
use crate::broker::Broker;
use crate::replica::is_internal;
use crate::security::authorizer::{Access, OPERATIONS_NOT_ASKED};

/// The first version in which topics can be requested by id. The field exists two versions earlier.
const FIRST_BY_ID: i16 = 12;
/// First version whose clients know LISTENER_NOT_FOUND.
const FIRST_WITH_LISTENER_ERROR: i16 = 6;

/// The maximum number of topics that are auto-created at once.
const CREATED_AT_ONCE: usize = 64;
/// The memory for one topic while it is auto-created.
const CREATION_BYTES: usize = 2048;

pub(crate) async fn handle(mut request: Request) -> Result<Option<Response>, ConnectionError> {
    let broker = Arc::clone(&request.broker);
    let version = request.version;
    let mut asked = request.decode(MetadataRequest::decode)?;
    let by_id = |topic: &MetadataRequestTopic| topic.name.is_none() || !topic.topic_id.is_zero();
    let is_refused = version < FIRST_BY_ID && asked.topics.iter().flatten().any(by_id);
    if let (Some(topics), false) = (&mut asked.topics, is_refused) {
        deduplicate(topics);
    }
    let asked = request.share(asked);
    let all = match &asked.topics {
        None => true,
        Some(topics) => version == 0 && topics.is_empty(),
    };
    let access = request.access();
    let creates = (asked.allow_auto_topic_creation || version < 4) && broker.auto_creates_topics();
    let body = Body {
        access: access.clone(),
        creates,
        broker: Arc::clone(&broker),
        listener: request.connection.listener,
        version,
        asked: asked.clone(),
    };
    if all {
        let image = broker.image();
        let count = image.topics().len();
        let lease = request.lease_work_unless_small(count * size_of::<Arc<TopicImage>>()).await?;
        let mut topics = Vec::with_capacity(count);
        let is_visible =
            |topic: &&Arc<TopicImage>| access.allows(Operation::Describe, Resource::Topic(topic.name()));
        topics.extend(image.topics().iter().filter(is_visible).cloned());
        let count = topics.len();
        let encode = move |part, w: &mut dyn Sink| {
            let _held_with_the_topics = &lease;
            match part {
                Part::Head => body.put_header(w, &image, topics.len()),
                Part::Item(index) => topics.get(index).map_or(Ok(()), |topic| body.topic(w, &image, topic)),
                Part::Tail => body.tail(w),
            }
        };
        return Ok(Some(request.respond_in_parts(count, 0, encode).await?));
    }
    let count = asked.topics.as_ref().map_or(0, Vec::len);
    if is_refused {
        let encode = move |part, w: &mut dyn Sink| match part {
            Part::Head => body.put_error_header(w, count),
            Part::Item(index) => match asked.topics.as_ref().and_then(|topics| topics.get(index)) {
                Some(asked) => body.refused_topic(w, asked),
                None => Ok(()),
            },
            Part::Tail => body.tail(w),
        };
        return Ok(Some(request.respond_in_parts(count, 0, encode).await?));
    }
    let named = asked.topics.as_deref().unwrap_or_default();
    if creates {
        create_missing(&request, &access, named).await?;
    }
    let image = broker.image();
    access.audit(Operation::Describe, named.iter().filter_map(|topic| resource(&image, topic))).await;
    let encode = move |part, w: &mut dyn Sink| match part {
        Part::Head => body.put_header(w, &image, count),
        Part::Item(index) => match asked.topics.as_ref().and_then(|topics| topics.get(index)) {
            Some(asked) => body.asked_topic(w, &image, asked),
            None => Ok(()),
        },
        Part::Tail => body.tail(w),
    };
    Ok(Some(request.respond_in_parts(count, 0, encode).await?))
}

/// The ACL resource of a topic that a Metadata request asks for, or `None` if it asks for an unknown topic id.
fn resource<'a>(image: &'a MetadataImage, asked: &'a MetadataRequestTopic) -> Option<Resource<'a>> {
    match &asked.name {
        Some(name) if asked.topic_id.is_zero() => Some(Resource::Topic(name)),
        _ => image.topics().by_id(asked.topic_id).map(|topic| Resource::Topic(topic.name())),
    }
}

/// A topic that is requested twice appears once in the response.
fn deduplicate(topics: &mut Vec<MetadataRequestTopic>) {
    let key = |topic: &MetadataRequestTopic| (topic.topic_id.0, topic.name.is_some());
    topics.sort_unstable_by(|a, b| key(a).cmp(&key(b)).then_with(|| a.name.cmp(&b.name)));
    topics.dedup_by(|a, b| a.topic_id == b.topic_id && a.name == b.name);
}

/// Creates the named topics that do not exist, if the client is authorized. A topic whose creation fails is reported as
/// unknown.
async fn create_missing(
    request: &Request,
    access: &Access,
    asked: &[MetadataRequestTopic],
) -> Result<(), ConnectionError> {
    let broker = &request.broker;
    let creates_any = access.allows(Operation::Create, Resource::Cluster);
    let may_create = |name: &str| {
        let topic = Resource::Topic(name);
        access.allows(Operation::Describe, topic)
            && (creates_any || access.check(Operation::Create, topic).is_ok())
    };
    let mut rest = asked;
    while !rest.is_empty() {
        let work = request.lease_work_unless_small(rest.len().min(CREATED_AT_ONCE) * CREATION_BYTES).await?;
        let work = Arc::new(work);
        let (missing, later) = some_missing(&broker.image(), rest, may_create);
        rest = later;
        if !missing.is_empty() {
            broker
                .topic_creator()
                .limited_by(request.mutations(0))
                .on_behalf_of(&request.connection, &request.client_id)
                .create_topics_on_demand(missing, Arc::clone(&work))
                .await;
        }
    }
    Ok(())
}

/// Returns the next group of missing topics that may be auto-created, and the requested topics that remain to be checked.
fn some_missing<'a>(
    image: &MetadataImage,
    asked: &'a [MetadataRequestTopic],
    may_create: impl Fn(&str) -> bool,
) -> (BTreeSet<String>, &'a [MetadataRequestTopic]) {
    let mut missing = BTreeSet::new();
    for (index, topic) in asked.iter().enumerate() {
        let Some(name) = topic.name.as_deref().filter(|_| topic.topic_id.is_zero()) else { continue };
        if image.topics().by_name(name).is_none() && validate_topic_name(name).is_ok() && may_create(name) {
            missing.insert(name.to_string());
        }
        if missing.len() == CREATED_AT_ONCE {
            return (missing, asked.get(index + 1..).unwrap_or_default());
        }
    }
    (missing, &[])
}

/// The state from which a Metadata response is encoded part by part.
struct Body {
    access: Access,
    /// Whether the Metadata request was to auto-create missing topics.
    creates: bool,
    broker: Arc<Broker>,
    listener: usize,
    version: i16,
    asked: Shared<MetadataRequest>,
}

impl Body {
    fn is_flexible(&self) -> bool {
        ApiKey::Metadata.is_flexible(self.version)
    }

    fn put_header(
        &self,
        w: &mut dyn Sink,
        image: &MetadataImage,
        topic_count: usize,
    ) -> Result<(), EncodeError> {
        let (version, flexible) = (self.version, self.is_flexible());
        if version >= 3 {
            put_i32(w, 0);
        }
        let unfenced = || {
            let registered = image.cluster().brokers().values();
            registered
                .filter_map(|it| Some((&**it, self.broker.address_of(image, it.broker_id, self.listener)?)))
        };
        // While all brokers are fenced, this one lists itself. Kafka lists none, but librdkafka then forgets every broker and
        // never connects again.
        let own =
            image.cluster().broker(self.broker.node.id).zip(self.broker.network.listeners.get(self.listener));
        let own = own.filter(|_| unfenced().next().is_none());
        let brokers = || unfenced().chain(own.map(|(it, own)| (it, (own.host.as_str(), own.port.into()))));
        put_array_len(w, flexible, Some(brokers().count()))?;
        for (registered, (host, port)) in brokers() {
            MetadataResponseBroker {
                node_id: registered.broker_id,
                host: host.to_owned(),
                port,
                rack: registered.rack.clone(),
                ..MetadataResponseBroker::default()
            }
            .encode(w, version)?;
        }
        if version >= 2 {
            put_nullable_string(w, flexible, Some(&self.broker.node.cluster_id))?;
        }
        if version >= 1 {
            put_i32(w, self.broker.controller_id(image, self.listener));
        }
        put_array_len(w, flexible, Some(topic_count))
    }

    /// Writes the start of the error response to a request that names topics by id, in a version that has the field but
    /// does not support it.
    fn put_error_header(&self, w: &mut dyn Sink, topic_count: usize) -> Result<(), EncodeError> {
        let flexible = self.is_flexible();
        put_i32(w, 0);
        put_array_len(w, flexible, Some(0))?;
        put_nullable_string(w, flexible, None)?;
        put_i32(w, -1);
        put_array_len(w, flexible, Some(topic_count))
    }

    fn refused_topic(&self, w: &mut dyn Sink, asked: &MetadataRequestTopic) -> Result<(), EncodeError> {
        MetadataResponseTopic {
            error_code: ErrorCode::INVALID_REQUEST,
            name: Some(asked.name.clone().unwrap_or_default()),
            topic_id: asked.topic_id,
            ..MetadataResponseTopic::default()
        }
        .encode(w, self.version)
    }

    fn tail(&self, w: &mut dyn Sink) -> Result<(), EncodeError> {
        if (8..=10).contains(&self.version) {
            let asked = self.asked.include_cluster_authorized_operations;
            put_i32(w, self.access.operations(Resource::Cluster, asked));
        }
        if self.version >= 13 {
            w.put_error(ErrorCode::NONE.0);
        }
        if self.is_flexible() {
            put_empty_tags(w);
        }
        Ok(())
    }

    fn asked_topic(
        &self,
        w: &mut dyn Sink,
        image: &MetadataImage,
        asked: &MetadataRequestTopic,
    ) -> Result<(), EncodeError> {
        if let Some(topic) = resource(image, asked).filter(|topic| !self.may_see(image, *topic)) {
            return MetadataResponseTopic {
                error_code: ErrorCode::TOPIC_AUTHORIZATION_FAILED,
                // The response to a request by topic id must not reveal the topic's name to an unauthorized client.
                name: asked.name.clone().filter(|_| asked.topic_id.is_zero()),
                topic_id: asked.topic_id,
                is_internal: self.access.allows(Operation::Describe, topic) && is_internal(topic.name()),
                ..MetadataResponseTopic::default()
            }
            .encode(w, self.version);
        }
        let (name, error_code) = match &asked.name {
            // Clients that ask by id leave the name null or empty.
            Some(name) if asked.topic_id.is_zero() => match image.topics().by_name(name) {
                Some(topic) => return self.topic(w, image, topic),
                None if validate_topic_name(name).is_ok() => {
                    (Some(name), ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)
                }
                None => (Some(name), ErrorCode::INVALID_TOPIC_EXCEPTION),
            },
            _ => match image.topics().by_id(asked.topic_id) {
                Some(topic) => return self.topic(w, image, topic),
                None => (None, ErrorCode::UNKNOWN_TOPIC_ID),
            },
        };
        MetadataResponseTopic {
            error_code,
            // Before Metadata v12, a topic name in the response may not be null.
            name: if self.version < 12 { Some(name.cloned().unwrap_or_default()) } else { name.cloned() },
            topic_id: asked.topic_id,
            topic_authorized_operations: name
                .map_or(OPERATIONS_NOT_ASKED, |name| self.topic_operations(name)),
            ..MetadataResponseTopic::default()
        }
        .encode(w, self.version)
    }

    /// Whether the client is authorized to describe `topic`. If the topic is missing and the request would auto-create it, the
    /// client must also be authorized to create it.
    fn may_see(&self, image: &MetadataImage, topic: Resource<'_>) -> bool {
        self.access.allows(Operation::Describe, topic)
            && (!self.creates
                || self.access.allows(Operation::Create, Resource::Cluster)
                || image.topics().by_name(topic.name()).is_some()
                || self.access.allows(Operation::Create, topic))
    }

    fn topic_operations(&self, name: &str) -> i32 {
        self.access.operations(Resource::Topic(name), self.asked.include_topic_authorized_operations)
    }

    /// Encodes one topic of `image` into the Metadata response, one partition at a time.
    fn topic(&self, w: &mut dyn Sink, image: &MetadataImage, topic: &TopicImage) -> Result<(), EncodeError> {
        let (version, flexible) = (self.version, self.is_flexible());
        w.put_error(ErrorCode::NONE.0);
        put_string(w, flexible, topic.name())?;
        if version >= 10 {
            put_uuid(w, topic.id());
        }
        if version >= 1 {
            put_bool(w, is_internal(topic.name()));
        }
        // Version 0 omits the replicas on brokers that the response does not list.
        let list = |listed: &mut Vec<i32>, ids: &[i32]| {
            listed.clear();
            let is_listed =
                |id: &&i32| version > 0 || self.broker.address_of(image, **id, self.listener).is_some();
            listed.extend(ids.iter().filter(is_listed));
        };
        // The partitions share one entry, so that its lists are allocated once.
        let mut entry = MetadataResponsePartition::default();
        put_long_array(w, flexible, topic.partitions(), |w, partition| {
            let leader = self.broker.leader_of(image, partition, self.listener);
            list(&mut entry.replica_nodes, &partition.replicas);
            list(&mut entry.isr_nodes, &partition.isr);
            entry.error_code = match leader {
                Ok(_) if entry.replica_nodes.len() < partition.replicas.len() => {
                    ErrorCode::REPLICA_NOT_AVAILABLE
                }
                Ok(_) => ErrorCode::NONE,
                Err(_) if version < FIRST_WITH_LISTENER_ERROR => ErrorCode::LEADER_NOT_AVAILABLE,
                Err(code) => code,
            };
            entry.partition_index = partition.partition_id;
            entry.leader_id = leader.unwrap_or(NO_LEADER);
            entry.leader_epoch = partition.leader_epoch;
            entry.offline_replicas = self.broker.offline_replicas(image, partition, self.listener);
            entry.encode(w, version)
        })?;
        if version >= 8 {
            put_i32(w, self.topic_operations(topic.name()));
        }
        if flexible {
            put_empty_tags(w);
        }
        Ok(())
    }
}

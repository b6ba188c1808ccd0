//! The controller's handling of this broker's registration, shutdowns, startups and log directories, and its allocation of
//! producer id blocks.

use weir_protocol::messages::{
    BrokerEndpoint, BrokerFeature, BrokerRegistrationChangeRecord, ErrorCode, PartitionChangeRecord,
    ProducerIdsRecord, RegisterBrokerRecord, UnregisterBrokerRecord, UnregisterBrokerRequest,
    UnregisterBrokerResponse,
};
use weir_protocol::wire::{UnknownTags, Uuid};

use super::{ApiError, Controller, ControllerResult, SUPPORTED_FEATURES};
use crate::image::{NO_LEADER, Partition, directory_id};
use crate::properties::Listener;
use crate::record_frame::{MetadataRecord, VersionedRecord};

/// Producer ids in a block, as in Kafka.
pub(crate) const PRODUCER_ID_BLOCK_SIZE: i32 = 1000;

/// The data with which a broker registers at startup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BrokerRegistration {
    /// The broker's `node.id`.
    pub broker_id: i32,
    /// The broker's incarnation id, which changes each time its process starts.
    pub incarnation_id: Uuid,
    /// Advertised listeners with their final hosts and ports.
    pub listeners: Vec<Listener>,
    /// The broker's `broker.rack`.
    pub rack: Option<String>,
    /// The ids of the broker's log directories.
    pub log_dirs: Vec<Uuid>,
}

/// A block of producer ids.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ProducerIdBlock {
    /// The first producer id in the block.
    pub first_id: i64,
    /// The number of producer ids in the block.
    pub size: i32,
}

impl Controller<'_> {
    /// Registers this broker at startup, fenced. The response is its epoch, the offset of the registration.
    ///
    /// The old incarnation needs no timeout: the lock on the directories proves that it is gone. Registering
    /// the same incarnation again amends its registration and keeps its epoch and state.
    ///
    /// # Errors
    /// INVALID_REGISTRATION if the directory list is empty, or has a reserved id, a repeated id or another
    /// broker's id.
    pub fn register_broker(&self, broker: &BrokerRegistration) -> Result<ControllerResult<i64>, ApiError> {
        let invalid = |message: String| ApiError::new(ErrorCode::INVALID_REGISTRATION, message);
        if broker.log_dirs.is_empty() {
            return Err(invalid("No directories specified in request".to_owned()));
        }
        if broker.log_dirs.iter().any(|id| directory_id::is_reserved(*id)) {
            return Err(invalid("Reserved directory ID in request".to_owned()));
        }
        let mut log_dirs = broker.log_dirs.clone();
        log_dirs.sort();
        if log_dirs.windows(2).any(|pair| pair.first() == pair.last()) {
            return Err(invalid("Duplicate directory ID in request".to_owned()));
        }
        for other in
            self.image.cluster().brokers().values().filter(|other| other.broker_id != broker.broker_id)
        {
            if let Some(directory) = other.log_dirs.iter().find(|id| log_dirs.contains(id)) {
                return Err(invalid(format!(
                    "Broker {} is already registered with directory {directory}",
                    other.broker_id
                )));
            }
        }
        let existing = self.image.cluster().broker(broker.broker_id);
        let same = existing.filter(|existing| existing.incarnation_id == broker.incarnation_id);
        let broker_epoch = same.map_or_else(|| self.next_offset(), |existing| existing.broker_epoch);
        let record = RegisterBrokerRecord {
            broker_id: broker.broker_id,
            is_migrating_zk_broker: false,
            incarnation_id: broker.incarnation_id,
            broker_epoch,
            end_points: broker.listeners.iter().map(end_point).collect(),
            features: features(),
            rack: broker.rack.clone(),
            fenced: same.is_none_or(|existing| existing.fenced),
            in_controlled_shutdown: same.is_some_and(|existing| existing.in_controlled_shutdown),
            log_dirs,
            cordoned_log_dirs: None,
            unknown_tags: UnknownTags::NONE,
        };
        Ok(ControllerResult::atomic(vec![self.at_level(record)], broker_epoch))
    }

    /// Unfences this broker when its logs are ready, and makes it the leader of every partition that has none
    /// and that it may lead. A partition in a directory that the broker does not have any more loses its
    /// leader. After an unclean shutdown, `raise_leader_epochs` gives the partitions that it still leads a
    /// new leader epoch, so that clients notice any records that the crash truncated.
    ///
    /// The records are independent, so they may be split across batches.
    ///
    /// # Errors
    /// BROKER_ID_NOT_REGISTERED or STALE_BROKER_EPOCH.
    pub fn unfence_broker(
        &self,
        broker_id: i32,
        broker_epoch: i64,
        raise_leader_epochs: bool,
    ) -> Result<ControllerResult<()>, ApiError> {
        self.check_epoch(broker_id, broker_epoch)?;
        let mut records = vec![self.at_level(BrokerRegistrationChangeRecord {
            broker_id,
            broker_epoch,
            fenced: -1,
            ..Default::default()
        })];
        let has_elr = self.image.features().level(super::features::ELR_VERSION) > 0;
        for topic in self.image.topics().iter() {
            for partition in topic.partitions() {
                if !self.image.cluster().has_directory(broker_id, partition) {
                    if partition.leader == broker_id {
                        records.push(self.at_level(PartitionChangeRecord {
                            partition_id: partition.partition_id,
                            topic_id: topic.id(),
                            leader: NO_LEADER,
                            // Record this broker as the last known eligible leader, so that Kafka elects no other replica
                            // after a crash.
                            last_known_elr: has_elr.then(|| vec![broker_id]),
                            ..Default::default()
                        }));
                    }
                    continue;
                }
                let lead = partition.leader == NO_LEADER && may_lead(partition, broker_id);
                if lead || (raise_leader_epochs && partition.leader == broker_id) {
                    records.push(self.at_level(election(topic.id(), partition, broker_id)));
                }
            }
        }
        Ok(ControllerResult::divisible(records, ()))
    }

    /// Fences this broker at the end of a clean shutdown.
    ///
    /// # Errors
    /// BROKER_ID_NOT_REGISTERED or STALE_BROKER_EPOCH.
    pub fn shut_down_broker(
        &self,
        broker_id: i32,
        broker_epoch: i64,
    ) -> Result<ControllerResult<()>, ApiError> {
        self.check_epoch(broker_id, broker_epoch)?;
        let change = BrokerRegistrationChangeRecord { broker_id, broker_epoch, ..Default::default() };
        let stopping = BrokerRegistrationChangeRecord { in_controlled_shutdown: 1, ..change.clone() };
        let fenced = BrokerRegistrationChangeRecord { fenced: 1, ..change };
        Ok(ControllerResult::atomic(vec![self.at_level(stopping), self.at_level(fenced)], ()))
    }

    /// UnregisterBroker: takes a broker that is gone out of the cluster.
    pub fn unregister_broker(
        &self,
        request: &UnregisterBrokerRequest,
    ) -> ControllerResult<UnregisterBrokerResponse> {
        let id = request.broker_id;
        let response = |code, message: Option<String>| UnregisterBrokerResponse {
            error_code: code,
            error_message: message,
            ..Default::default()
        };
        let Some(broker) = self.image.cluster().broker(id) else {
            let message = format!("Broker ID {id} is not currently registered");
            return ControllerResult::without_records(response(
                ErrorCode::BROKER_ID_NOT_REGISTERED,
                Some(message),
            ));
        };
        if id == self.config.node_id() {
            let message =
                format!("Broker ID {id} is this server; it can be unregistered only after it has shut down.");
            return ControllerResult::without_records(response(ErrorCode::INVALID_REQUEST, Some(message)));
        }
        let record = UnregisterBrokerRecord {
            broker_id: id,
            broker_epoch: broker.broker_epoch,
            unknown_tags: UnknownTags::NONE,
        };
        ControllerResult::atomic(vec![self.at_level(record)], response(ErrorCode::NONE, None))
    }

    /// Records the directory in which a broker keeps each partition. Partitions of a broker with one
    /// directory have it from the start.
    ///
    /// # Errors
    /// BROKER_ID_NOT_REGISTERED, STALE_BROKER_EPOCH, or UNKNOWN_TOPIC_OR_PARTITION for a partition it does
    /// not hold.
    pub fn assign_directories(
        &self,
        broker_id: i32,
        broker_epoch: i64,
        assignments: &[(Uuid, i32, Uuid)],
    ) -> Result<ControllerResult<()>, ApiError> {
        self.check_epoch(broker_id, broker_epoch)?;
        let mut records = Vec::new();
        for (topic_id, partition_id, directory) in assignments {
            let partition = self.image.topics().partition(*topic_id, *partition_id);
            let replica =
                partition.and_then(|partition| partition.replicas.iter().position(|id| *id == broker_id));
            let (Some(partition), Some(replica)) = (partition, replica) else {
                return Err(ApiError::new(
                    ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
                    format!("Broker {broker_id} holds no partition {partition_id} of topic {topic_id}."),
                ));
            };
            let mut directories = partition.directories.to_vec();
            directories.resize(partition.replicas.len(), directory_id::MIGRATING);
            if directories.get(replica) != Some(directory) {
                directories[replica] = *directory;
                records.push(self.at_level(PartitionChangeRecord {
                    partition_id: *partition_id,
                    topic_id: *topic_id,
                    directories: Some(directories),
                    ..Default::default()
                }));
            }
        }
        Ok(ControllerResult::divisible(records, ()))
    }

    /// Gives a broker the next block of producer ids.
    ///
    /// # Errors
    /// BROKER_ID_NOT_REGISTERED, STALE_BROKER_EPOCH, or UNKNOWN_SERVER_ERROR when 2^63 ids are used up.
    pub fn allocate_producer_ids(
        &self,
        broker_id: i32,
        broker_epoch: i64,
    ) -> Result<ControllerResult<ProducerIdBlock>, ApiError> {
        self.check_epoch(broker_id, broker_epoch)?;
        let first_id = self.image.producer_ids().map_or(0, |ids| ids.next_producer_id);
        let next_producer_id = first_id.checked_add(i64::from(PRODUCER_ID_BLOCK_SIZE)).ok_or_else(|| {
            ApiError::new(
                ErrorCode::UNKNOWN_SERVER_ERROR,
                "Exhausted all producerIds as the next block's end producerId has exceeded the int64 type limit",
            )
        })?;
        let record =
            ProducerIdsRecord { broker_id, broker_epoch, next_producer_id, unknown_tags: UnknownTags::NONE };
        let block = ProducerIdBlock { first_id, size: PRODUCER_ID_BLOCK_SIZE };
        Ok(ControllerResult::atomic(vec![self.at_level(record)], block))
    }

    fn check_epoch(&self, broker_id: i32, broker_epoch: i64) -> Result<(), ApiError> {
        let Some(broker) = self.image.cluster().broker(broker_id) else {
            return Err(ApiError::new(
                ErrorCode::BROKER_ID_NOT_REGISTERED,
                format!("Broker ID {broker_id} is not currently registered"),
            ));
        };
        if broker.broker_epoch != broker_epoch {
            return Err(ApiError::new(
                ErrorCode::STALE_BROKER_EPOCH,
                format!("Expected broker epoch {}, but got {broker_epoch}", broker.broker_epoch),
            ));
        }
        Ok(())
    }

    pub(super) fn at_level(&self, record: impl Into<MetadataRecord>) -> VersionedRecord {
        record.into().at_level(self.image.features().metadata_version())
    }
}

/// Kafka removes a broker from the eligible replicas when it registers after a crash. If no replica is left, the last known leader is elected.
fn may_lead(partition: &Partition, broker_id: i32) -> bool {
    let Partition { replicas, isr, eligible_leader_replicas: eligible, last_known_elr, .. } = partition;
    let is_last_leader = isr.is_empty() && eligible.is_empty() && **last_known_elr == [broker_id];
    replicas.contains(&broker_id)
        && (isr.contains(&broker_id) || eligible.contains(&broker_id) || is_last_leader)
}

/// Builds the PartitionChangeRecord that elects `leader`. A leader from outside the ISR becomes the ISR's only member, and
/// the eligible leader replicas are cleared.
pub(super) fn election(topic_id: Uuid, partition: &Partition, leader: i32) -> PartitionChangeRecord {
    let replaces_isr = !partition.isr.contains(&leader);
    let cleared = |replicas: &[i32]| (!replicas.is_empty()).then(Vec::new);
    PartitionChangeRecord {
        partition_id: partition.partition_id,
        topic_id,
        leader,
        isr: replaces_isr.then(|| vec![leader]),
        eligible_leader_replicas: cleared(&partition.eligible_leader_replicas).filter(|_| replaces_isr),
        last_known_elr: cleared(&partition.last_known_elr),
        ..Default::default()
    }
}

fn end_point(listener: &Listener) -> BrokerEndpoint {
    BrokerEndpoint {
        name: listener.name.clone(),
        host: listener.host.clone(),
        port: listener.port,
        security_protocol: listener.security_protocol.id(),
        unknown_tags: UnknownTags::NONE,
    }
}

fn features() -> Vec<BrokerFeature> {
    let feature = |feature: &super::SupportedFeature| BrokerFeature {
        name: feature.name.to_owned(),
        min_supported_version: feature.min_level,
        max_supported_version: feature.max_level,
        unknown_tags: UnknownTags::NONE,
    };
    SUPPORTED_FEATURES.iter().map(feature).collect()
}

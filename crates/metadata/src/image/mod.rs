//! The image: all metadata up to an offset of the log. It changes only by applying records, in order.
//!
//! A clone costs a few pointers, so the published image is a clone and readers never wait. What changed between two
//! images is a [`MetadataDelta`]; a snapshot is the image written as records again.

mod cluster;
mod configs;
mod delta;
mod features;
mod memory;
mod replay;
mod security;
mod snapshot;
mod topics;

#[cfg(test)]
mod tests;

pub use cluster::ClusterImage;
pub use configs::{ConfigsImage, resource_type};
pub use delta::{ConfigResourceName, MetadataDelta, TopicName, TopicPartitionName, changed_entries};
pub use features::FeaturesImage;
pub use replay::MetadataReplay;
pub use security::{QuotaEntity, SecurityImage};
pub use snapshot::SnapshotRecords;
pub use topics::{LeaderRecoveryState, NO_LEADER, Partition, TopicImage, TopicsImage, directory_id};

use crate::record_frame::MetadataRecord;
use crate::{MetadataError, VersionedRecord};

/// An image's position in the metadata log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Provenance {
    /// The offset of the last record in the image, -1 for none.
    pub last_contained_offset: i64,
    /// The leader epoch of the last record in the image, -1 for none.
    pub last_contained_epoch: i32,
    /// The timestamp of the last record's batch in milliseconds, -1 if unknown.
    pub last_contained_log_time_ms: i64,
}

impl Default for Provenance {
    fn default() -> Self {
        Self { last_contained_offset: -1, last_contained_epoch: -1, last_contained_log_time_ms: -1 }
    }
}

/// The cluster metadata as of one offset of the metadata log.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct MetadataImage {
    pub(crate) provenance: Provenance,
    pub(crate) features: FeaturesImage,
    pub(crate) cluster: ClusterImage,
    pub(crate) topics: TopicsImage,
    pub(crate) configs: ConfigsImage,
    pub(crate) security: SecurityImage,
    /// The content of the last ProducerIdsRecord: the broker that got a block of producer ids, its broker epoch, and the
    /// next free producer id.
    pub(crate) producer_ids: Option<ProducerIds>,
}

/// The state of producer id allocation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ProducerIds {
    /// The broker that was allocated the latest block of producer ids.
    pub broker_id: i32,
    /// The epoch of the broker that was allocated the latest block of producer ids.
    pub broker_epoch: i64,
    /// The first producer id of the next block to allocate.
    pub next_producer_id: i64,
}

impl MetadataImage {
    /// The empty metadata image, before any record is applied.
    pub fn empty() -> Self {
        Self::default()
    }

    /// The image's position in the metadata log.
    pub fn provenance(&self) -> Provenance {
        self.provenance
    }

    /// The offset of the last record in the image, -1 for none.
    pub fn last_offset(&self) -> i64 {
        self.provenance.last_contained_offset
    }

    /// Whether the metadata image is empty, apart from its position in the log.
    pub fn is_empty(&self) -> bool {
        Self { provenance: Provenance::default(), ..self.clone() } == Self::default()
    }

    /// The cluster's finalized features and their levels.
    pub fn features(&self) -> &FeaturesImage {
        &self.features
    }

    /// The registrations of brokers and controllers.
    pub fn cluster(&self) -> &ClusterImage {
        &self.cluster
    }

    /// The metadata of all topics and their partitions.
    pub fn topics(&self) -> &TopicsImage {
        &self.topics
    }

    /// Overrides of topics, brokers, groups and client-metrics subscriptions.
    pub fn configs(&self) -> &ConfigsImage {
        &self.configs
    }

    /// The image's client quotas, SCRAM credentials, ACLs and delegation tokens.
    pub fn security(&self) -> &SecurityImage {
        &self.security
    }

    /// Producer id allocation, `None` before the first block.
    pub(crate) fn producer_ids(&self) -> Option<ProducerIds> {
        self.producer_ids
    }

    /// The estimated memory of the image, in bytes. The estimate is maintained as records are applied, so the
    /// call is cheap.
    pub fn memory_bytes(&self) -> usize {
        size_of::<Self>()
            + self.features.memory_bytes()
            + self.cluster.memory_bytes()
            + self.topics.memory_bytes()
            + self.configs.memory_bytes()
            + self.security.memory_bytes()
    }

    /// Applies the record at `offset`. Transaction records move the offset only: see [`MetadataReplay`].
    ///
    /// # Errors
    /// [`MetadataError::Replay`] when the record does not fit the records before it.
    pub fn apply(&mut self, record: &MetadataRecord, offset: i64) -> Result<(), MetadataError> {
        let misfit = |reason: String| MetadataError::Replay { record: record.name(), offset, reason };
        match record {
            MetadataRecord::RegisterBroker(record) => self.cluster.register_broker(record),
            MetadataRecord::UnregisterBroker(record) => self.cluster.unregister_broker(record.broker_id),
            MetadataRecord::FenceBroker(record) => {
                self.cluster.set_fenced(record.id, record.epoch, true).map_err(misfit)?;
            }
            MetadataRecord::UnfenceBroker(record) => {
                self.cluster.set_fenced(record.id, record.epoch, false).map_err(misfit)?;
            }
            MetadataRecord::BrokerRegistrationChange(record) => {
                self.cluster.change_registration(record).map_err(misfit)?;
            }
            MetadataRecord::RegisterController(record) => self.cluster.register_controller(record),
            MetadataRecord::UnregisterController(record) => {
                self.cluster.unregister_controller(record.controller_id)
            }
            MetadataRecord::Topic(record) => {
                self.topics.add_topic(record).map_err(misfit)?;
                // Drop any configs that exist under a new topic's name. Its own configs come after its TopicRecord, so these
                // belong to a deleted topic: snapshots of Kafka 4.4 keep the configs of a topic that was created and deleted
                // between two loads.
                self.configs.remove(resource_type::TOPIC, &record.name);
            }
            MetadataRecord::Partition(record) => self.topics.add_partition(record).map_err(misfit)?,
            MetadataRecord::PartitionChange(record) => {
                self.topics.change_partition(record).map_err(misfit)?
            }
            MetadataRecord::RemoveTopic(record) => {
                let name = self.topics.remove_topic(record).map_err(misfit)?;
                self.configs.remove(resource_type::TOPIC, &name);
            }
            MetadataRecord::ClearElr(record) => self.topics.clear_elr(&record.topic_name).map_err(misfit)?,
            MetadataRecord::Config(record) => self.configs.apply(record),
            MetadataRecord::FeatureLevel(record) => self.features.apply(record),
            MetadataRecord::ZkMigrationState(record) => {
                self.features.set_zk_migration_state(record.zk_migration_state)
            }
            MetadataRecord::ProducerIds(record) => {
                self.producer_ids = Some(ProducerIds {
                    broker_id: record.broker_id,
                    broker_epoch: record.broker_epoch,
                    next_producer_id: record.next_producer_id,
                });
            }
            MetadataRecord::ClientQuota(record) => self.security.apply_quota(record),
            MetadataRecord::UserScramCredential(record) => self.security.add_credential(record),
            MetadataRecord::RemoveUserScramCredential(record) => {
                self.security.remove_credential(&record.name, record.mechanism);
            }
            MetadataRecord::AccessControlEntry(record) => self.security.add_acl(record),
            MetadataRecord::RemoveAccessControlEntry(record) => {
                self.security.remove_acl(record.id).map_err(misfit)?;
            }
            MetadataRecord::DelegationToken(record) => self.security.add_token(record),
            MetadataRecord::RemoveDelegationToken(record) => self.security.remove_token(&record.token_id),
            MetadataRecord::NoOp(_)
            | MetadataRecord::BeginTransaction(_)
            | MetadataRecord::EndTransaction(_)
            | MetadataRecord::AbortTransaction(_) => {}
        }
        self.provenance.last_contained_offset = offset;
        Ok(())
    }

    /// Advances the metadata image's offset past records that hold no metadata, such as control records.
    pub fn skip_to(&mut self, offset: i64) {
        self.provenance.last_contained_offset = self.provenance.last_contained_offset.max(offset);
    }

    /// Sets the epoch and timestamp of the batch whose records were applied last.
    pub fn set_batch(&mut self, epoch: i32, log_time_ms: i64) {
        self.provenance.last_contained_epoch = epoch;
        self.provenance.last_contained_log_time_ms = log_time_ms;
    }

    /// Builds an image from a snapshot's records. The result replaces the previous image entirely.
    ///
    /// # Errors
    /// A record that does not decode or does not fit, or a transaction record, which a snapshot must not
    /// hold.
    pub fn from_snapshot<I>(records: I, provenance: Provenance) -> Result<Self, MetadataError>
    where
        I: IntoIterator<Item = Result<VersionedRecord, MetadataError>>,
    {
        let mut image = Self::empty();
        for (offset, record) in (0i64..).zip(records) {
            let record = record?.record;
            if let MetadataRecord::BeginTransaction(_)
            | MetadataRecord::EndTransaction(_)
            | MetadataRecord::AbortTransaction(_) = record
            {
                return Err(MetadataError::Replay {
                    record: record.name(),
                    offset,
                    reason: "a snapshot holds no transactions".to_owned(),
                });
            }
            image.apply(&record, offset)?;
        }
        image.provenance = provenance;
        Ok(image)
    }

    /// Returns the metadata records of a snapshot of this image, in snapshot order and in the format of the image's own
    /// `metadata.version`.
    pub fn snapshot_records(&self) -> SnapshotRecords<'_> {
        SnapshotRecords::new(self)
    }
}

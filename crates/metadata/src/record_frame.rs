//! Records of the metadata log: the frame around them, one enum over their types, and the version that a level writes.
//!
//! A value is uvarint frame version (1), uvarint type, uvarint version, message, and nothing after it. The key is null.
//! Input is untrusted.

use weir_protocol::messages::*;
use weir_protocol::wire::{Reader, Sink, put_record_frame, read_record_frame};

use crate::MetadataError;

/// The version of the frame that wraps each metadata record.
pub(crate) const FRAME_VERSION: u32 = 1;

macro_rules! metadata_records {
    ($($(#[$doc:meta])* $name:ident($record:ident);)*) => {
        /// A record of the metadata log.
        #[derive(Debug, Clone, PartialEq)]
        pub enum MetadataRecord {
            $($(#[$doc])* $name($record),)*
        }

        impl MetadataRecord {
            /// Kafka's name for the type of this metadata record.
            pub fn name(&self) -> &'static str {
                match self { $(Self::$name(_) => $record::NAME,)* }
            }

            /// The number that identifies this metadata record's type in the log.
            pub fn key(&self) -> i16 {
                match self { $(Self::$name(_) => $record::KEY,)* }
            }

            fn decode_message(r: &mut Reader<'_>, key: i16, version: i16) -> Result<Self, MetadataError> {
                match key {
                    $($record::KEY => {
                        if !($record::MIN_VERSION..=$record::MAX_VERSION).contains(&version) {
                            return Err(MetadataError::UnknownRecordVersion {
                                name: $record::NAME,
                                version,
                                highest: $record::MAX_VERSION,
                            });
                        }
                        let record = $record::decode(r, version);
                        record.map(Self::$name).map_err(|source| MetadataError::Decode { what: $record::NAME, source })
                    })*
                    _ => Err(MetadataError::UnknownRecord { key }),
                }
            }

            fn encode_message(&self, w: &mut dyn Sink, version: i16) -> Result<(), MetadataError> {
                let result = match self { $(Self::$name(record) => record.encode(w, version),)* };
                result.map_err(|source| MetadataError::Encode { what: self.name(), source })
            }
        }

        $(impl From<$record> for MetadataRecord {
            fn from(record: $record) -> Self {
                Self::$name(record)
            }
        })*
    };
}

metadata_records! {
    /// Registers a broker, or a new incarnation of one.
    RegisterBroker(RegisterBrokerRecord);
    /// Removes a broker's registration.
    UnregisterBroker(UnregisterBrokerRecord);
    /// Creates a topic.
    Topic(TopicRecord);
    /// Creates a partition of a topic.
    Partition(PartitionRecord);
    /// Sets or deletes a dynamic config.
    Config(ConfigRecord);
    /// Changes a partition's leader, ISR or replicas.
    PartitionChange(PartitionChangeRecord);
    /// Fences a broker. Newer metadata versions use `BrokerRegistrationChange`.
    FenceBroker(FenceBrokerRecord);
    /// Unfences a broker. Newer metadata versions use `BrokerRegistrationChange`.
    UnfenceBroker(UnfenceBrokerRecord);
    /// Deletes a topic.
    RemoveTopic(RemoveTopicRecord);
    /// Creates or updates a delegation token.
    DelegationToken(DelegationTokenRecord);
    /// Sets a user's SCRAM credential.
    UserScramCredential(UserScramCredentialRecord);
    /// Sets the level of a feature.
    FeatureLevel(FeatureLevelRecord);
    /// Sets or removes a client quota.
    ClientQuota(ClientQuotaRecord);
    /// Allocates a block of producer ids, and states the next free id.
    ProducerIds(ProducerIdsRecord);
    /// Changes a broker's registration.
    BrokerRegistrationChange(BrokerRegistrationChangeRecord);
    /// Adds an ACL.
    AccessControlEntry(AccessControlEntryRecord);
    /// Removes an ACL.
    RemoveAccessControlEntry(RemoveAccessControlEntryRecord);
    /// Advances the offset of the metadata log, and changes nothing.
    NoOp(NoOpRecord);
    /// Sets the state of a migration from ZooKeeper.
    ZkMigrationState(ZkMigrationStateRecord);
    /// Removes a user's SCRAM credential.
    RemoveUserScramCredential(RemoveUserScramCredentialRecord);
    /// Begins a metadata transaction, whose records take effect together.
    BeginTransaction(BeginTransactionRecord);
    /// Commits the open metadata transaction.
    EndTransaction(EndTransactionRecord);
    /// Aborts the open metadata transaction.
    AbortTransaction(AbortTransactionRecord);
    /// Removes a delegation token.
    RemoveDelegationToken(RemoveDelegationTokenRecord);
    /// Registers a controller.
    RegisterController(RegisterControllerRecord);
    /// Removes a controller's registration.
    UnregisterController(UnregisterControllerRecord);
    /// Clears the eligible leader replicas of one topic, or of all topics.
    ClearElr(ClearElrRecord);
}

impl MetadataRecord {
    /// This record at the version that `metadata_version` writes. Fields that the version cannot carry are dropped, as
    /// Kafka drops them when it writes at a lower level.
    pub fn at_level(self, metadata_version: i16) -> VersionedRecord {
        let version = match &self {
            Self::RegisterBroker(_) if metadata_version >= 30 => 4,
            Self::RegisterBroker(_) if metadata_version >= 17 => 3,
            Self::RegisterBroker(_) => 2,
            Self::Partition(_) | Self::PartitionChange(_) if metadata_version >= 23 => 2,
            Self::Partition(_) | Self::PartitionChange(_) if metadata_version >= 17 => 1,
            // Like Kafka, write a broker registration change in the lowest record version that can carry the changed fields.
            Self::BrokerRegistrationChange(change)
                if change.cordoned_log_dirs.is_some() && metadata_version >= 30 =>
            {
                3
            }
            Self::BrokerRegistrationChange(change)
                if !change.log_dirs.is_empty() && metadata_version >= 17 =>
            {
                2
            }
            Self::BrokerRegistrationChange(change) if change.in_controlled_shutdown != 0 => 1,
            _ => 0,
        };
        let record = match self {
            Self::RegisterBroker(mut record) => {
                if version < 4 {
                    record.cordoned_log_dirs = None;
                }
                if version < 3 {
                    record.log_dirs.clear();
                }
                Self::RegisterBroker(record)
            }
            Self::Partition(mut record) => {
                if version < 2 {
                    record.eligible_leader_replicas = None;
                    record.last_known_elr = None;
                }
                if version < 1 {
                    record.directories.clear();
                }
                Self::Partition(record)
            }
            Self::PartitionChange(mut record) => {
                if version < 2 {
                    record.eligible_leader_replicas = None;
                    record.last_known_elr = None;
                }
                if version < 1 {
                    record.directories = None;
                }
                Self::PartitionChange(record)
            }
            Self::BrokerRegistrationChange(mut record) => {
                if version < 3 {
                    record.cordoned_log_dirs = None;
                }
                if version < 2 {
                    record.log_dirs.clear();
                }
                Self::BrokerRegistrationChange(record)
            }
            other => other,
        };
        VersionedRecord { record, version }
    }
}

/// A metadata record and the version in which it is encoded in the log.
#[derive(Debug, Clone, PartialEq)]
pub struct VersionedRecord {
    /// The decoded metadata record.
    pub record: MetadataRecord,
    /// The record's schema version.
    pub version: i16,
}

impl VersionedRecord {
    /// Decodes the value of a record of the log. What is built is charged to `budget_bytes`. Input is untrusted.
    ///
    /// # Errors
    /// A frame, type or version that is not known, a malformed message, bytes after it, or more than the budget.
    pub fn decode(value: &[u8], budget_bytes: usize) -> Result<Self, MetadataError> {
        let mut r = Reader::new(value, budget_bytes);
        let frame = |source| MetadataError::Decode { what: "metadata record frame", source };
        let (key, version) = read_record_frame(&mut r, FRAME_VERSION).map_err(frame)?;
        let record = MetadataRecord::decode_message(&mut r, key, version)?;
        r.finish().map_err(|source| MetadataError::Decode { what: record.name(), source })?;
        Ok(Self { record, version })
    }

    /// Encodes the value of a record of the log.
    ///
    /// # Errors
    /// A field that the version cannot carry, or a length beyond the format.
    pub(crate) fn encode(&self, w: &mut dyn Sink) -> Result<(), MetadataError> {
        put_record_frame(w, FRAME_VERSION, self.record.key(), self.version);
        self.record.encode_message(w, self.version)
    }

    /// Encodes the metadata record as the value of a log record.
    ///
    /// # Errors
    /// As [`VersionedRecord::encode`].
    pub fn to_bytes(&self) -> Result<Vec<u8>, MetadataError> {
        let mut bytes = Vec::new();
        self.encode(&mut bytes)?;
        Ok(bytes)
    }
}

#[cfg(test)]
mod tests {
    use weir_protocol::wire::Uuid;

    use super::*;

    fn topic() -> VersionedRecord {
        MetadataRecord::from(TopicRecord {
            name: "t".to_owned(),
            topic_id: Uuid::from_halves(0, 7),
            ..TopicRecord::default()
        })
        .at_level(21)
    }

    #[test]
    fn the_frame_is_version_1_type_and_version() {
        let bytes = topic().to_bytes().unwrap();
        assert_eq!(bytes[..3], [1, 2, 0]);
        assert_eq!(VersionedRecord::decode(&bytes, 1 << 20).unwrap(), topic());
    }

    #[test]
    fn unknown_frames_types_and_versions_say_so() {
        let message = |bytes: &[u8]| VersionedRecord::decode(bytes, 1 << 20).unwrap_err().to_string();
        assert!(message(&[0, 2, 0]).contains("frame version"));
        assert!(message(&[1, 99, 0]).contains("99"));
        assert!(message(&[1, 3, 9]).contains("PartitionRecord"));
        assert!(message(&[1, 3, 9]).contains('9'));
        let mut bytes = topic().to_bytes().unwrap();
        bytes.push(0);
        assert!(VersionedRecord::decode(&bytes, 1 << 20).is_err(), "a trailing byte is an error");
        assert!(VersionedRecord::decode(&[], 1 << 20).is_err());
    }

    #[test]
    fn lower_levels_drop_what_they_cannot_carry() {
        let record = PartitionRecord {
            directories: vec![Uuid::from_halves(1, 1)],
            eligible_leader_replicas: Some(vec![1]),
            ..PartitionRecord::default()
        };
        for (level, version) in [(16, 0), (17, 1), (21, 1), (22, 1), (23, 2), (33, 2)] {
            let record = MetadataRecord::from(record.clone()).at_level(level);
            assert_eq!(record.version, version, "level {level}");
            let bytes = record.to_bytes().unwrap();
            assert_eq!(VersionedRecord::decode(&bytes, 1 << 20).unwrap(), record);
        }
        let broker = MetadataRecord::from(RegisterBrokerRecord {
            cordoned_log_dirs: Some(vec![]),
            log_dirs: vec![Uuid::from_halves(1, 1)],
            ..RegisterBrokerRecord::default()
        });
        for (level, version) in [(16, 2), (21, 3), (30, 4)] {
            let record = broker.clone().at_level(level);
            assert_eq!(record.version, version);
            assert!(record.to_bytes().is_ok());
        }
    }
}

//! Generates random metadata records from a seed. It uses few names and ids, so that records often refer to the same entity.
//!
//! Two inputs that no controller writes are left out, because weir differs from Kafka on purpose. weir refuses a second
//! TopicRecord for a name or an id, and it does not pass the configs of a nonexistent topic on to a later topic of that
//! name.

use weir_metadata::image::{MetadataImage, MetadataReplay, directory_id, resource_type};
use weir_metadata::{MetadataRecord, VersionedRecord};
use weir_protocol::messages::*;
use weir_protocol::wire::Uuid;
use weir_testkit::Rng;

/// The first `metadata.version` level that has every record type of Kafka 3.9. At this level, log directories have no ids
/// yet.
const LOWEST_LEVEL: i16 = 15;
const TOPICS: [&str; 4] = ["a", "b.c", "b_c", "d"];
/// The record types that get a batch to themselves, because Kafka's result would depend on where its metadata deltas end.
/// Within one delta, Kafka keeps the new configs of a deleted topic, and loses a new SCRAM credential if the last one of
/// that mechanism is removed.
const ALONE: [i16; 2] = [RemoveTopicRecord::KEY, RemoveUserScramCredentialRecord::KEY];

pub(crate) struct Generator {
    rng: Rng,
    /// The metadata record types to draw from. Those about partitions are listed several times, so that they are drawn more
    /// often.
    types: Vec<i16>,
    highest_level: i16,
    /// Whether the record being generated must be consistent with the current metadata image.
    fits: bool,
}

impl Generator {
    pub(crate) fn new(seed: u64, types: &[i16], highest_level: i16) -> Self {
        let frequent = [TopicRecord::KEY, PartitionRecord::KEY, PartitionChangeRecord::KEY].repeat(3);
        Self { rng: Rng::with_seed(seed), types: [types, &frequent].concat(), highest_level, fits: true }
    }

    /// Generates the next random batch of metadata records, and applies it to `replay`.
    pub(crate) fn batch(&mut self, replay: &mut MetadataReplay) -> Vec<VersionedRecord> {
        self.fits = true;
        let (mut batch, size) = (Vec::new(), 1 + self.rng.usize(..12));
        while batch.len() < size {
            let (image, is_open) = (replay.pending_image(), replay.open_transaction().is_some());
            let record = match self.pick(&self.types.clone()) {
                _ if image.is_empty() => Some(self.metadata_version(LOWEST_LEVEL, self.highest_level)),
                BeginTransactionRecord::KEY => (!is_open).then(|| BeginTransactionRecord::default().into()),
                EndTransactionRecord::KEY => is_open.then(|| EndTransactionRecord::default().into()),
                AbortTransactionRecord::KEY => is_open.then(|| AbortTransactionRecord::default().into()),
                key if ALONE.contains(&key) && (is_open || !batch.is_empty()) => None,
                key => self.record(key, image),
            };
            let Some(record) = record else { continue };
            let versioned = record.at_level(image.features().metadata_version());
            replay.apply(&versioned.record, replay.last_offset() + 1).unwrap();
            let key = versioned.record.key();
            batch.push(versioned);
            // End the batch after an abort record, because Kafka discards an aborted metadata transaction only when it
            // publishes an image.
            if key == AbortTransactionRecord::KEY || ALONE.contains(&key) {
                break;
            }
        }
        batch
    }

    /// Generates a metadata record that may refer to something that does not exist in `image`.
    pub(crate) fn stray(&mut self, image: &MetadataImage) -> VersionedRecord {
        self.fits = false;
        let transactions =
            [BeginTransactionRecord::KEY, EndTransactionRecord::KEY, AbortTransactionRecord::KEY];
        loop {
            let key = self.pick(&self.types.clone());
            if let Some(record) = (!transactions.contains(&key)).then(|| self.record(key, image)).flatten() {
                return record.at_level(image.features().metadata_version());
            }
        }
    }

    /// Generates a metadata record of one type; `None` if `image` has nothing that such a record could change.
    fn record(&mut self, key: i16, image: &MetadataImage) -> Option<MetadataRecord> {
        let level = image.features().metadata_version();
        Some(match key {
            RegisterBrokerRecord::KEY => self.register_broker().into(),
            UnregisterBrokerRecord::KEY => {
                let (broker_id, broker_epoch) = self.broker(image)?;
                UnregisterBrokerRecord { broker_id, broker_epoch, ..Default::default() }.into()
            }
            FenceBrokerRecord::KEY => {
                let (id, epoch) = self.broker(image)?;
                FenceBrokerRecord { id, epoch, ..Default::default() }.into()
            }
            UnfenceBrokerRecord::KEY => {
                let (id, epoch) = self.broker(image)?;
                UnfenceBrokerRecord { id, epoch, ..Default::default() }.into()
            }
            BrokerRegistrationChangeRecord::KEY => {
                let (broker_id, broker_epoch) = self.broker(image)?;
                BrokerRegistrationChangeRecord {
                    broker_id,
                    broker_epoch,
                    fenced: self.pick(&[-1, 0, 1]),
                    in_controlled_shutdown: self.pick(&[0, 1]),
                    log_dirs: self.log_dirs(),
                    cordoned_log_dirs: self.maybe(Self::log_dirs),
                    ..Default::default()
                }
                .into()
            }
            RegisterControllerRecord::KEY => self.register_controller().into(),
            UnregisterControllerRecord::KEY => {
                UnregisterControllerRecord { controller_id: self.number(3), ..Default::default() }.into()
            }
            TopicRecord::KEY => {
                let name = Some(self.pick(&TOPICS)).filter(|name| image.topics().by_name(name).is_none())?;
                TopicRecord { name: name.to_owned(), topic_id: self.uuid(), ..Default::default() }.into()
            }
            PartitionRecord::KEY => self.partition(image)?.into(),
            PartitionChangeRecord::KEY => self.partition_change(image)?.into(),
            RemoveTopicRecord::KEY => {
                RemoveTopicRecord { topic_id: self.topic(image)?.1, ..Default::default() }.into()
            }
            ClearElrRecord::KEY => {
                let topic_name = if self.flip() { String::new() } else { self.topic(image)?.0 };
                ClearElrRecord { topic_name, ..Default::default() }.into()
            }
            ConfigRecord::KEY => self.config(image)?.into(),
            FeatureLevelRecord::KEY if self.flip() => {
                self.metadata_version(level, self.highest_level.min(level + 3))
            }
            FeatureLevelRecord::KEY => FeatureLevelRecord {
                name: self.text(&[
                    "group.version",
                    "eligible.leader.replicas.version",
                    "kraft.version",
                    "unknown",
                ]),
                feature_level: self.pick(&[0, 1, 2]),
                ..Default::default()
            }
            .into(),
            ZkMigrationStateRecord::KEY => {
                ZkMigrationStateRecord { zk_migration_state: self.pick(&[0, 1, 2, 3]), ..Default::default() }
                    .into()
            }
            ProducerIdsRecord::KEY => ProducerIdsRecord {
                broker_id: self.number(4),
                broker_epoch: self.number(9).into(),
                next_producer_id: self.number(100_000).into(),
                ..Default::default()
            }
            .into(),
            NoOpRecord::KEY => NoOpRecord::default().into(),
            _ => return self.security_record(key, image),
        })
    }

    fn security_record(&mut self, key: i16, image: &MetadataImage) -> Option<MetadataRecord> {
        const PRINCIPALS: [&str; 3] = ["User:alice", "User:CN=bob,O=x:y", "User:*"];
        let (name, mechanism) = (self.text(&["alice", "bob"]), self.pick(&[1, 2]));
        Some(match key {
            ClientQuotaRecord::KEY => {
                let kinds: [&[&str]; 5] =
                    [&["user"], &["client-id"], &["ip"], &["user", "client-id"], &["client-id", "user"]];
                let entity = self.pick(&kinds).iter().map(|kind| ClientQuotaRecordEntityData {
                    entity_type: (*kind).to_owned(),
                    entity_name: self.maybe(|it| it.text(&["", "x"])),
                    ..Default::default()
                });
                ClientQuotaRecord {
                    entity: entity.collect(),
                    key: self.text(&["producer_byte_rate", "request_percentage"]),
                    value: f64::from(self.number(9)) / 4.0,
                    remove: self.flip(),
                    ..Default::default()
                }
                .into()
            }
            UserScramCredentialRecord::KEY => UserScramCredentialRecord {
                name,
                mechanism,
                salt: self.uuid().0.to_vec(),
                stored_key: self.uuid().0.to_vec(),
                server_key: self.uuid().0.to_vec(),
                iterations: 4096 + self.number(9),
                ..Default::default()
            }
            .into(),
            RemoveUserScramCredentialRecord::KEY => {
                RemoveUserScramCredentialRecord { name, mechanism, ..Default::default() }.into()
            }
            AccessControlEntryRecord::KEY => AccessControlEntryRecord {
                id: if self.fits { self.uuid() } else { self.acl(image)? },
                resource_type: self.pick(&[2, 3, 4, 5, 6, 7]),
                resource_name: self.text(&["a", "*"]),
                pattern_type: self.pick(&[3, 4]),
                principal: self.text(&PRINCIPALS),
                host: self.text(&["*", "10.0.0.1"]),
                operation: self.pick(&[2, 3, 4, 8, 12]),
                permission_type: self.pick(&[2, 3]),
                ..Default::default()
            }
            .into(),
            RemoveAccessControlEntryRecord::KEY => {
                RemoveAccessControlEntryRecord { id: self.acl(image)?, ..Default::default() }.into()
            }
            DelegationTokenRecord::KEY => DelegationTokenRecord {
                owner: self.text(&PRINCIPALS),
                requester: self.text(&PRINCIPALS),
                renewers: self.some_of(&PRINCIPALS).into_iter().map(str::to_owned).collect(),
                issue_timestamp: self.number(1000).into(),
                expiration_timestamp: (1000 + self.number(1000)).into(),
                max_timestamp: (2000 + self.number(1000)).into(),
                token_id: name,
                ..Default::default()
            }
            .into(),
            RemoveDelegationTokenRecord::KEY => {
                RemoveDelegationTokenRecord { token_id: name, ..Default::default() }.into()
            }
            _ => panic!("Kafka has the record type {key}, which this generator lacks"),
        })
    }

    fn metadata_version(&mut self, lowest: i16, highest: i16) -> MetadataRecord {
        let feature_level = self.pick(&(lowest..=highest).collect::<Vec<_>>());
        FeatureLevelRecord { name: "metadata.version".to_owned(), feature_level, ..Default::default() }.into()
    }

    fn register_broker(&mut self) -> RegisterBrokerRecord {
        let end_points =
            self.some_of(&["INTERNAL", "CLIENT", "TLS"]).into_iter().map(|name| BrokerEndpoint {
                name: name.to_owned(),
                host: self.text(&["h1", "h2"]),
                port: self.pick(&[9092, 65535]),
                security_protocol: self.pick(&[0, 1, 2, 3]),
                ..Default::default()
            });
        let end_points = end_points.collect();
        let features =
            self.some_of(&["metadata.version", "group.version"]).into_iter().map(|name| BrokerFeature {
                name: name.to_owned(),
                min_supported_version: self.pick(&[0, 1]),
                max_supported_version: self.pick(&[1, 21]),
                ..Default::default()
            });
        RegisterBrokerRecord {
            features: features.collect(),
            end_points,
            broker_id: self.number(4),
            is_migrating_zk_broker: self.flip(),
            incarnation_id: self.uuid(),
            broker_epoch: self.number(3).into(),
            rack: self.maybe(|it| it.text(&["", "zone"])),
            fenced: self.flip(),
            in_controlled_shutdown: self.flip(),
            log_dirs: self.log_dirs(),
            cordoned_log_dirs: self.maybe(Self::log_dirs),
            ..Default::default()
        }
    }

    fn register_controller(&mut self) -> RegisterControllerRecord {
        let RegisterBrokerRecord { end_points, features, incarnation_id, .. } = self.register_broker();
        let end_point = |BrokerEndpoint { name, host, port, security_protocol, unknown_tags }| {
            ControllerEndpoint { name, host, port, security_protocol, unknown_tags }
        };
        let feature = |BrokerFeature { name, min_supported_version, max_supported_version, unknown_tags }| {
            ControllerFeature { name, min_supported_version, max_supported_version, unknown_tags }
        };
        RegisterControllerRecord {
            controller_id: self.number(3),
            incarnation_id,
            zk_migration_ready: self.flip(),
            end_points: end_points.into_iter().map(end_point).collect(),
            features: features.into_iter().map(feature).collect(),
            ..Default::default()
        }
    }

    fn partition(&mut self, image: &MetadataImage) -> Option<PartitionRecord> {
        let replicas = self.replicas();
        Some(PartitionRecord {
            partition_id: self.number(4),
            topic_id: self.topic(image)?.1,
            isr: self.ids(),
            removing_replicas: self.ids(),
            adding_replicas: self.ids(),
            leader: self.number(5) - 1,
            leader_recovery_state: self.pick(&[0, 1]),
            leader_epoch: self.number(9),
            partition_epoch: self.number(9),
            directories: self.directories(replicas.len()),
            eligible_leader_replicas: self.maybe(Self::ids),
            last_known_elr: self.maybe(Self::ids),
            replicas,
            ..Default::default()
        })
    }

    fn partition_change(&mut self, image: &MetadataImage) -> Option<PartitionChangeRecord> {
        let (topic_id, partition_id) = (self.topic(image)?.1, self.number(4));
        let count = image.topics().partition(topic_id, partition_id).map(|it| it.replicas.len());
        let count = count.or((!self.fits).then_some(1))?;
        let replicas = self.maybe(Self::replicas);
        let new_count = replicas.as_ref().map_or(count, Vec::len);
        let has_directories = (self.fits && new_count != count) || self.flip();
        Some(PartitionChangeRecord {
            partition_id,
            topic_id,
            replicas,
            directories: has_directories.then(|| self.directories(new_count)),
            isr: self.maybe(Self::ids),
            leader: self.pick(&[-2, -2, -2, -1, 0, 1]),
            removing_replicas: self.maybe(Self::ids),
            adding_replicas: self.maybe(Self::ids),
            leader_recovery_state: self.pick(&[-1, 0, 1]),
            eligible_leader_replicas: self.maybe(Self::ids),
            last_known_elr: self.maybe(Self::ids),
            ..Default::default()
        })
    }

    fn config(&mut self, image: &MetadataImage) -> Option<ConfigRecord> {
        use resource_type::{BROKER, CLIENT_METRICS, GROUP, TOPIC};
        // Kafka 3.9 has no group configs.
        let newest = if self.highest_level > 21 { GROUP } else { BROKER };
        let resource_type = self.pick(&[TOPIC, TOPIC, BROKER, CLIENT_METRICS, newest]);
        Some(ConfigRecord {
            resource_type,
            resource_name: if resource_type == TOPIC {
                self.topic(image)?.0
            } else {
                self.text(&["", "1", "a"])
            },
            name: self.text(&["min.insync.replicas", "retention.ms"]),
            value: self.maybe(|it| it.text(&["", "1", "2"])),
            ..Default::default()
        })
    }

    /// Picks a random element of `existing`. If the record being generated need not be consistent with the metadata image,
    /// it may pick `other` instead.
    fn one_of<T: Clone>(&mut self, existing: impl Iterator<Item = T>, other: T) -> Option<T> {
        let existing: Vec<T> = existing.collect();
        match !self.fits && self.flip() {
            true => Some(other),
            false => (!existing.is_empty()).then(|| self.pick(&existing)),
        }
    }

    fn broker(&mut self, image: &MetadataImage) -> Option<(i32, i64)> {
        let other = (self.number(4), self.number(3).into());
        self.one_of(image.cluster().brokers().values().map(|it| (it.broker_id, it.broker_epoch)), other)
    }

    fn topic(&mut self, image: &MetadataImage) -> Option<(String, Uuid)> {
        let other = ("other".to_owned(), self.uuid());
        self.one_of(image.topics().iter().map(|it| (it.name().to_owned(), it.id())), other)
    }

    fn acl(&mut self, image: &MetadataImage) -> Option<Uuid> {
        let other = self.uuid();
        self.one_of(image.security().acls().keys().copied(), other)
    }

    fn replicas(&mut self) -> Vec<i32> {
        Some(self.ids()).filter(|ids| !ids.is_empty()).unwrap_or_else(|| vec![3, 1])
    }

    fn ids(&mut self) -> Vec<i32> {
        self.some_of(&[0, 1, 2, 3])
    }

    fn directories(&mut self, count: usize) -> Vec<Uuid> {
        let choices =
            [directory_id::MIGRATING, directory_id::UNASSIGNED, directory_id::LOST, self.uuid(), self.uuid()];
        let count = self.pick(&[count, count, count, 0]);
        (0..count).map(|_| self.pick(&choices)).collect()
    }

    fn log_dirs(&mut self) -> Vec<Uuid> {
        self.some_of(&[Uuid::from_halves(1, 1), Uuid::from_halves(2, 2), Uuid::from_halves(u64::MAX, 3)])
    }

    /// Picks a random subset of `all`, in random order.
    fn some_of<T: Clone>(&mut self, all: &[T]) -> Vec<T> {
        let (mut left, count) = (all.to_vec(), self.rng.u64(..=all.len() as u64));
        (0..count).map(|_| left.swap_remove(self.rng.usize(..left.len()))).collect()
    }

    fn maybe<T>(&mut self, make: impl FnOnce(&mut Self) -> T) -> Option<T> {
        self.flip().then(|| make(self))
    }

    fn pick<T: Clone>(&mut self, all: &[T]) -> T {
        all[self.rng.usize(..all.len())].clone()
    }

    fn text(&mut self, all: &[&str]) -> String {
        self.pick(all).to_owned()
    }

    fn uuid(&mut self) -> Uuid {
        Uuid::from_halves(self.rng.u64(..), self.rng.u64(..))
    }

    fn number(&mut self, below: u64) -> i32 {
        self.rng.u64(..below) as i32
    }

    fn flip(&mut self) -> bool {
        self.rng.u64(..2) == 0
    }
}

//! Creates the target of a copy like its source, or checks that an existing one can take the records unchanged.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use weir_client::{
    AclOperation, Admin, ConfigChange, ConfigResource, ConfigSource, Configs, ErrorCode, NewTopic,
    TopicDescription, TopicPartition,
};

use super::pump::Limits;
use crate::commands::admin::Outcome;
use crate::commands::connection::warn;
use crate::commands::figures::Figures;
use crate::commands::offsets::{Log, logs};
use crate::commands::partitions::require_permissions;
use crate::commands::retention::value;

const TIMESTAMP_TYPE: &str = "message.timestamp.type";
const RETENTION_BYTES: &str = "retention.bytes";
const NO_LIMIT: &str = "9223372036854775807";
/// The configs that would replace or refuse old timestamps, or delete a copy that is larger than its source, with the values that they
/// have until the copy is complete.
const DEFERRED: [(&str, &str); 4] = [
    (RETENTION_BYTES, "-1"),
    (TIMESTAMP_TYPE, "CreateTime"),
    ("message.timestamp.before.max.ms", NO_LIMIT),
    ("message.timestamp.difference.max.ms", NO_LIMIT),
];
/// The configs that decide which records a topic takes and keeps. The source may have them from its brokers, whose defaults
/// differ from those of the target's.
const INHERITED: [&str; 6] = [
    "cleanup.policy",
    "delete.retention.ms",
    "max.message.bytes",
    "message.timestamp.after.max.ms",
    "min.compaction.lag.ms",
    "retention.ms",
];
/// How long a broker may take to show a change of the configs.
const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(10);

type Logs = BTreeMap<TopicPartition, Log>;
type Values = BTreeMap<String, String>;

/// The target as the command line describes it.
pub(in crate::commands) struct Target<'a> {
    pub(in crate::commands) name: &'a str,
    pub(in crate::commands) configs: &'a [(String, String)],
    pub(in crate::commands) replication_factor: Option<i16>,
}

/// A target that is ready for the records.
pub(super) struct Prepared {
    pub(super) is_created: bool,
    pub(super) configs: Configs,
    /// The values that configs get once the copy is complete.
    pub(super) deferred: Values,
}

impl Target<'_> {
    pub(super) async fn prepare(
        &self,
        admin: &Admin,
        source: &TopicDescription,
        configs: &Configs,
        is_resumed: bool,
    ) -> Outcome<Prepared> {
        let prepared = match admin.describe_topic(self.name).await {
            Err(error) if error.code() == Some(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION) => {
                if is_resumed {
                    return Err(format!(
                        "topic {:?} does not exist, so there is no copy to resume",
                        self.name
                    )
                    .into());
                }
                self.create(admin, source, configs).await?
            }
            existing => self.check(admin, source, &existing?, is_resumed).await?,
        };
        let compacts = |configs| value(configs, "cleanup.policy").contains("compact");
        if compacts(&prepared.configs) && !compacts(configs) {
            warn(&format!(
                "topic {:?} is compacted, unlike the source, so it will keep only the last record of each key",
                self.name
            ));
        }
        require_permissions(admin, self.name, &[AclOperation::Write]).await?;
        Ok(prepared)
    }

    async fn create(
        &self,
        admin: &Admin,
        source: &TopicDescription,
        of_source: &Configs,
    ) -> Outcome<Prepared> {
        let brokers = admin.describe_cluster().await?.brokers.len();
        // A partition that is being reassigned lists additional replicas.
        let replicas = source.partitions.iter().map(|it| it.replicas.len()).min().unwrap_or(1);
        let factor = self.replication_factor.unwrap_or(i16::try_from(replicas.min(brokers))?);
        if self.replication_factor.is_none() && brokers < replicas {
            warn(&format!(
                "the target gets {factor} of the source's {replicas} replicas, because its cluster has no more brokers"
            ));
        }
        // Throttled replicas name the source's brokers.
        let own = of_source.iter().filter(|(name, it)| {
            it.source == ConfigSource::DynamicTopic && !name.ends_with(".throttled.replicas")
        });
        let mut values =
            Values::from_iter(own.filter_map(|(name, it)| Some((name.clone(), it.value.clone()?))));
        if let Some(count) =
            values.get_mut("min.insync.replicas").filter(|it| it.parse().is_ok_and(|it: i16| it > factor))
        {
            *count = factor.to_string();
        }
        values.extend(self.configs.iter().cloned());
        let mut deferred = take_deferred(&mut values);
        let topic = NewTopic::new(self.name)
            .partitions(i32::try_from(source.partitions.len())?)
            .replication_factor(factor);
        admin
            .create_topic(values.iter().fold(topic, |topic, (name, value)| topic.config(name, value)))
            .await?;

        let resource = ConfigResource::topic(self.name);
        let mut configs = admin.describe_config(&resource).await?;
        let inherited = INHERITED
            .into_iter()
            .filter(|name| !values.contains_key(*name))
            .map(|name| (name, value(of_source, name)));
        let differs = |configs: &Configs, (name, wanted): &(&str, &str)| {
            ![*wanted, ""].contains(&value(configs, name)) && !wanted.is_empty()
        };
        let changes = Vec::from_iter(inherited.chain(DEFERRED).filter(|it| differs(&configs, it)));
        for (name, harmless) in DEFERRED
            .into_iter()
            .filter(|(name, _)| configs.contains_key(*name) && !values.contains_key(*name))
        {
            if ![harmless, ""].contains(&value(of_source, name)) {
                deferred.entry(name.to_owned()).or_insert_with(|| value(of_source, name).to_owned());
            }
        }
        if !changes.is_empty() {
            admin
                .alter_config(&resource, changes.iter().map(|(name, value)| ConfigChange::set(*name, *value)))
                .await?;
        }
        let deadline = Instant::now() + PROPAGATION_TIMEOUT;
        while changes.iter().any(|it| differs(&configs, it)) && Instant::now() < deadline {
            sleep(Duration::from_millis(50)).await;
            configs = admin.describe_config(&resource).await?;
        }
        Ok(Prepared { is_created: true, configs, deferred })
    }

    async fn check(
        &self,
        admin: &Admin,
        source: &TopicDescription,
        existing: &TopicDescription,
        is_resumed: bool,
    ) -> Outcome<Prepared> {
        let (name, needed, count) = (self.name, source.partitions.len(), existing.partitions.len());
        if count < needed {
            return Err(format!(
                "topic {name:?} has {count} of the source's {needed} partitions; run `weir topic alter {name} --partitions {needed}`"
            ).into());
        }
        let configs = admin.describe_config(&ConfigResource::topic(name)).await?;
        if value(&configs, TIMESTAMP_TYPE) == "LogAppendTime" {
            return Err(format!(
                "topic {name:?} would replace the timestamps; run `weir config alter {name} --add-config {TIMESTAMP_TYPE}=CreateTime`"
            ).into());
        }
        let mut values = Values::from_iter(self.configs.iter().cloned());
        let deferred = take_deferred(&mut values);
        if !is_resumed {
            if !self.configs.is_empty() || self.replication_factor.is_some() {
                return Err(format!("topic {name:?} exists, so --config and --replication-factor do not apply; use `weir config alter`").into());
            }
            if count > needed {
                warn(&format!(
                    "topic {name:?} has more partitions than the source, so a producer will send a key to another partition"
                ));
            }
            let partitions =
                Vec::from_iter(existing.partitions.iter().map(|it| TopicPartition::new(name, it.partition)));
            if logs(admin, &partitions).await?.values().any(|log| log.start < log.end) {
                warn(&format!("topic {name:?} has records already, and the copy is appended to them"));
            }
        }
        Ok(Prepared { is_created: false, configs, deferred })
    }
}

/// Removes from `values` those that must wait until the copy is complete, and returns them.
fn take_deferred(values: &mut Values) -> Values {
    let waits = |name: &String, value: &mut String| {
        DEFERRED.iter().any(|(known, harmless)| known == name && harmless != value)
    };
    values.extract_if(.., waits).collect()
}

impl Prepared {
    pub(super) fn limits(&self) -> Limits {
        Limits {
            batch_bytes: value(&self.configs, "max.message.bytes").parse().unwrap_or(usize::MAX),
            needs_keys: value(&self.configs, "cleanup.policy").contains("compact"),
        }
    }

    /// The `retention.bytes` that the target has once the copy is complete, if it deletes records.
    fn limit_bytes(&self) -> Option<u64> {
        let limit =
            self.deferred.get(RETENTION_BYTES).map_or(value(&self.configs, RETENTION_BYTES), String::as_str);
        limit.parse().ok().filter(|_| value(&self.configs, "cleanup.policy").contains("delete"))
    }

    /// The target's logs, if [`Self::finish`] needs them.
    pub(super) async fn logs(&self, admin: &Admin, name: &str, partitions: usize) -> Outcome<Logs> {
        if self.is_created || self.limit_bytes().is_none() {
            return Ok(Logs::new());
        }
        logs(
            admin,
            &Vec::from_iter((0..i32::try_from(partitions)?).map(|index| TopicPartition::new(name, index))),
        )
        .await
    }

    /// Says which partition has more of the copy than `retention.bytes` keeps. The source's size does not tell, because the
    /// copy is compressed anew.
    async fn excess(
        &self,
        admin: &Admin,
        name: &str,
        before: &Logs,
        timeout: Option<Duration>,
    ) -> Outcome<Option<String>> {
        let Some(limit) = self.limit_bytes() else { return Ok(None) };
        let topic = admin.describe_topic(name).await?;
        let ids = Vec::from_iter(topic.partitions.iter().map(|it| TopicPartition::new(name, it.partition)));
        let (after, mut figures) = (logs(admin, &ids).await?, Figures::new(admin, timeout));
        for (it, id) in topic.partitions.iter().zip(&ids) {
            let Some(log) = after.get(id) else { continue };
            // A deferred limit meets the records of earlier runs too.
            let first = before
                .get(id)
                .filter(|_| !self.deferred.contains_key(RETENTION_BYTES))
                .map_or(log.start, |it| it.end);
            let sizes = figures.sizes(it.leader.unwrap_or(-1), std::slice::from_ref(id)).await;
            let share = (log.end - first) as f64 / (log.end - log.start).max(1) as f64;
            let is_copied_to = self.is_created || before.contains_key(id);
            if is_copied_to
                && (log.start > first
                    || sizes.get(id).is_some_and(|bytes| *bytes as f64 * share > limit as f64))
            {
                return Ok(Some(format!("the copy in {id} is larger than retention.bytes={limit}")));
            }
        }
        Ok(None)
    }

    /// Sets the configs that had to wait for the records, and fails if the target's size limit would not keep them all.
    pub(super) async fn finish(
        mut self,
        admin: &Admin,
        name: &str,
        before: &Logs,
        timeout: Option<Duration>,
    ) -> Outcome {
        let differ = |error: &dyn std::fmt::Display| {
            format!("all records are copied, but some configs differ from the source's: {error}")
        };
        let excess = self.excess(admin, name, before, timeout).await.map_err(|error| differ(&error))?;
        let is_unset = excess.is_some() && self.deferred.remove(RETENTION_BYTES).is_some();
        if !self.deferred.is_empty() {
            let changes = self.deferred.iter().map(|(name, value)| ConfigChange::set(name, value));
            admin
                .alter_config(&ConfigResource::topic(name), changes)
                .await
                .map_err(|error| differ(&error))?;
        }
        match excess {
            Some(excess) if is_unset => Err(differ(&format!(
                "{excess}, so the target has no size limit; set one with `weir config alter {name}`"
            ))
            .into()),
            Some(excess) => {
                Err(format!("{excess}, so its oldest records may be deleted; raise that, and copy again")
                    .into())
            }
            None => Ok(()),
        }
    }
}

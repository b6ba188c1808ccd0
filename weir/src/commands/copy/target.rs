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
use crate::commands::offsets::logs;
use crate::commands::partitions::require_permissions;
use crate::commands::retention::value;

const TIMESTAMP_TYPE: &str = "message.timestamp.type";
const NO_LIMIT: &str = "9223372036854775807";
/// The configs that would replace or refuse old timestamps, with the values that they have until the copy is complete.
const DEFERRED: [(&str, &str); 3] = [
    (TIMESTAMP_TYPE, "CreateTime"),
    ("message.timestamp.before.max.ms", NO_LIMIT),
    ("message.timestamp.difference.max.ms", NO_LIMIT),
];
/// The configs that decide which records a topic takes and keeps. The source may have them from its brokers, whose defaults
/// differ from those of the target's.
const INHERITED: [&str; 7] = [
    "cleanup.policy",
    "delete.retention.ms",
    "max.message.bytes",
    "message.timestamp.after.max.ms",
    "min.compaction.lag.ms",
    "retention.bytes",
    "retention.ms",
];
/// How long a broker may take to show a change of the configs.
const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(10);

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

    /// Sets the configs that had to wait for the records.
    pub(super) async fn finish(&self, admin: &Admin, name: &str) -> Outcome {
        let change = |(name, value)| ConfigChange::set(name, value);
        if self.deferred.is_empty() {
            return Ok(());
        }
        let altered =
            admin.alter_config(&ConfigResource::topic(name), self.deferred.iter().map(change)).await;
        altered.map_err(|error| format!("all records are copied, but the configs of their timestamps differ from the source's: {error}").into())
    }
}

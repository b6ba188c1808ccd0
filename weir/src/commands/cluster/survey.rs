//! A snapshot of a cluster's state, and the problems that make it unhealthy.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use weir_client::{
    Admin, Broker, BrokerMemory, Error, PartitionDescription, Quorum, Result, TopicDescription,
};
use weir_protocol::messages::ErrorCode;

use crate::commands::admin::commas;
use crate::commands::figures::{Figures, Moves};

/// The lag at which a voter counts as behind. A voter fetches at least twice a second.
pub(super) const MAX_VOTER_LAG: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(super) struct Survey {
    pub(super) cluster_id: Option<String>,
    /// The cluster's active brokers, and the inactive brokers that still have replicas, by broker id.
    pub(super) brokers: BTreeMap<i32, BrokerState>,
    pub(super) quorum: Option<Quorum>,
    pub(super) partitions: usize,
    /// The under-replicated partitions with their topics, including partitions without a leader.
    pub(super) under_replicated: Vec<(String, PartitionDescription)>,
    pub(super) problems: Vec<String>,
}

#[derive(Default)]
pub(super) struct BrokerState {
    /// The broker's entry in the metadata, or `None` while it is fenced.
    pub(super) listed: Option<Broker>,
    pub(super) responds: bool,
    /// The broker's memory, or `None` unless it is a weir broker that responds.
    pub(super) memory: Option<BrokerMemory>,
    pub(super) leaders: usize,
    pub(super) replicas: usize,
}

/// Whether `error` may be temporary. It is false for a refused login or a missing permission, which waiting
/// does not fix.
pub(super) fn is_temporary(error: &Error) -> bool {
    // BROKER_NOT_AVAILABLE is the error for a broker that was fenced during the survey.
    error.is_retriable() || error.code() == Some(ErrorCode::BROKER_NOT_AVAILABLE)
}

impl Survey {
    pub(super) async fn take(admin: &Admin, expected_brokers: usize) -> Result<Self> {
        let cluster = admin.describe_cluster().await?;
        let mut survey = Survey { cluster_id: cluster.cluster_id, ..Survey::default() };
        if cluster.brokers.len() < expected_brokers {
            survey
                .problems
                .push(format!("{} of {expected_brokers} brokers are active", cluster.brokers.len()));
        }
        for broker in cluster.brokers {
            let (id, memory) = (broker.id, admin.describe_broker_memory(broker.id).await);
            let memory = survey.unless_temporary(&format!("broker {id} does not respond"), memory)?;
            let (responds, memory) = (memory.is_some(), memory.flatten());
            survey
                .brokers
                .insert(id, BrokerState { listed: Some(broker), responds, memory, ..Default::default() });
        }
        let topics = admin.list_topics().await?;
        survey.find_hidden_topics(admin, &topics).await?;
        let moves = Figures::new(admin, None).moves(&topics).await;
        survey.count_partitions(topics, &moves);
        survey.quorum =
            survey.unless_temporary("no active controller responds", admin.describe_quorum().await)?;
        for voter in
            survey.quorum.iter().flat_map(|it| it.voters.iter().filter(|voter| voter.id != it.leader_id))
        {
            if voter.lag_ms.is_none_or(|ms| ms >= MAX_VOTER_LAG.as_millis() as i64) {
                survey.problems.push(format!("controller {} is down or behind", voter.id));
            }
        }
        Ok(survey)
    }

    /// Adds a temporary error in `outcome` to the list of the cluster's problems and returns `None`. Any other outcome is
    /// passed on.
    fn unless_temporary<T>(&mut self, problem: &str, outcome: Result<T>) -> Result<Option<T>> {
        match outcome {
            Err(error) if is_temporary(&error) => {
                self.problems.push(format!("{problem}: {error}"));
                Ok(None)
            }
            outcome => outcome.map(Some),
        }
    }

    /// Metadata silently omits the topics that the caller may not describe.
    async fn find_hidden_topics(&mut self, admin: &Admin, visible: &[TopicDescription]) -> Result<()> {
        let mut hidden = BTreeSet::new();
        for id in Vec::from_iter(self.brokers.iter().filter(|(_, it)| it.responds).map(|(id, _)| *id)) {
            let topics = admin.list_broker_topics(id).await;
            hidden.extend(
                self.unless_temporary(&format!("broker {id} does not respond"), topics)?.unwrap_or_default(),
            );
        }
        visible.iter().for_each(|topic| _ = hidden.remove(&topic.name));
        if let Some(first) = hidden.first() {
            self.problems.push(format!(
                "topics that cannot be checked without Describe on them: {}, such as {first}",
                hidden.len()
            ));
        }
        Ok(())
    }

    fn count_partitions(&mut self, topics: Vec<TopicDescription>, moves: &Moves) {
        let mut behind = BTreeSet::new();
        for topic in topics {
            self.partitions += topic.partitions.len();
            for partition in topic.partitions {
                for id in &partition.replicas {
                    let broker = self.brokers.entry(*id).or_default();
                    broker.replicas += 1;
                    broker.leaders += usize::from(partition.leader == Some(*id));
                }
                if partition.leader.is_none()
                    || partition.isr.len() < moves.replication_factor(&topic.name, &partition)
                {
                    behind
                        .extend(partition.replicas.iter().filter(|id| !partition.isr.contains(id)).copied());
                    self.under_replicated.push((topic.name.clone(), partition));
                }
            }
        }
        let fenced = self.brokers.iter().filter(|(_, broker)| broker.listed.is_none());
        self.problems.extend(fenced.map(|(id, _)| format!("broker {id} is down or fenced")));
        if let count @ 1.. = self.under_replicated.iter().filter(|(_, it)| it.leader.is_none()).count() {
            self.problems.push(format!("partitions without a leader: {count}"));
        }
        if !behind.is_empty() {
            let count = self.under_replicated.len();
            self.problems.push(format!(
                "under-replicated partitions: {count}; brokers out of sync: {}",
                commas(behind)
            ));
        }
    }
}

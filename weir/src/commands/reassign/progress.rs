//! Compares a reassignment plan with the cluster, and reports how far each partition is.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::time::{Duration, Instant};

use serde_json::json;
use weir_client::{Admin, Reassignment, TopicPartition};

use super::plan::Plan;
use crate::commands::admin::{Outcome, Report, commas, counted, optional};
use crate::commands::figures::Figures;
use crate::commands::partitions;

const POLL_EVERY: Duration = Duration::from_secs(1);
/// How long a broker's metadata may lag behind the controller, which reports the end of a reassignment first.
const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(3);

/// The state of a plan's partitions.
pub(super) struct Progress {
    pub(super) plan: Plan,
    /// All reassignments of the cluster, also those of other plans.
    pub(super) ongoing: BTreeMap<TopicPartition, Reassignment>,
    /// The replicas of the plan's partitions that exist.
    current: Plan,
    /// The bytes that the added replicas have, and the bytes that they need, by partition.
    copied: BTreeMap<TopicPartition, (u64, u64)>,
}

impl Progress {
    /// Looks at the partitions of `plan`, or without a plan at those that are being reassigned.
    pub(super) async fn take(admin: &Admin, figures: &mut Figures<'_>, plan: Option<Plan>) -> Outcome<Self> {
        let began = Instant::now();
        let mut ongoing = admin.list_reassignments().await?;
        let plan = plan.unwrap_or_else(|| super::targets(&ongoing));
        let mut progress =
            Self { plan, ongoing: BTreeMap::new(), current: Plan::new(), copied: BTreeMap::new() };
        loop {
            let mut described = partitions::resolve(admin, &[]).await?;
            described.retain(|partition, _| progress.plan.contains_key(partition));
            progress.current =
                described.iter().map(|(partition, it)| (partition.clone(), it.replicas.clone())).collect();
            progress.ongoing = ongoing;
            if progress.count(State::Differs) == 0 || began.elapsed() >= PROPAGATION_TIMEOUT {
                progress.measure(figures, &described).await;
                return Ok(progress);
            }
            tokio::time::sleep(POLL_EVERY / 4).await;
            ongoing = admin.list_reassignments().await?;
        }
    }

    /// Waits until no partition of the plan is being reassigned, and shows the progress on standard error.
    pub(super) async fn wait(mut self, admin: &Admin, figures: &mut Figures<'_>) -> Outcome<Self> {
        let mut shown = String::new();
        while let moving @ 1.. = self.count(State::Moving) {
            let mut line = format!("{} in progress", counted(moving as u64, "partition"));
            if self.copied.len() == moving {
                let left =
                    self.copied.values().map(|(copied, needed)| needed - copied).fold(0, u64::saturating_add);
                line += &format!(", with {} MiB left to copy", left.div_ceil(1 << 20));
            }
            if line != shown {
                let _ = writeln!(std::io::stderr(), "weir: waiting: {line}");
                shown = line;
            }
            tokio::time::sleep(POLL_EVERY).await;
            self = Self::take(admin, figures, Some(self.plan)).await?;
        }
        Ok(self)
    }

    async fn measure(&mut self, figures: &mut Figures<'_>, described: &partitions::Partitions) {
        let moves: Vec<_> = (self.ongoing.iter())
            .filter_map(|(partition, it)| Some((partition, described.get(partition)?.leader?, &it.adding)))
            .collect();
        let mut by_broker: BTreeMap<i32, BTreeSet<TopicPartition>> = BTreeMap::new();
        for (partition, leader, adding) in &moves {
            for id in adding.iter().chain([leader]) {
                by_broker.entry(*id).or_default().insert((*partition).clone());
            }
        }
        let mut sizes = BTreeMap::new();
        for (id, partitions) in by_broker {
            sizes.insert(id, figures.sizes(id, &Vec::from_iter(partitions)).await);
        }
        for (partition, leader, adding) in moves {
            let size = |id: &i32| sizes.get(id)?.get(partition).copied();
            if let Some(whole) = size(&leader) {
                let copied =
                    adding.iter().map(|id| size(id).unwrap_or(0).min(whole)).fold(0, u64::saturating_add);
                self.copied.insert(partition.clone(), (copied, whole.saturating_mul(adding.len() as u64)));
            }
        }
    }

    fn state(&self, partition: &TopicPartition) -> State {
        if self.ongoing.contains_key(partition) {
            State::Moving
        } else if self.current.get(partition) == self.plan.get(partition) {
            State::Completed
        } else {
            State::Differs
        }
    }

    pub(super) fn count(&self, state: State) -> usize {
        self.plan.keys().filter(|partition| self.state(partition) == state).count()
    }

    pub(super) fn show(&self, report: &mut Report) {
        let mut rows = Vec::new();
        for (partition, target) in &self.plan {
            let state = match self.state(partition) {
                State::Moving => "in-progress",
                State::Completed => "completed",
                State::Differs => "differs",
            };
            let (replicas, adding, removing) = match self.ongoing.get(partition) {
                Some(it) => (&it.replicas[..], &it.adding[..], &it.removing[..]),
                None => (self.current.get(partition).map_or(&[][..], Vec::as_slice), &[][..], &[][..]),
            };
            let (copied, needed) = self.copied.get(partition).copied().unzip();
            report.item(json!({
                "topic": &*partition.topic,
                "partition": partition.partition,
                "state": state,
                "replicas": replicas,
                "target_replicas": target,
                "adding_replicas": adding,
                "removing_replicas": removing,
                "copied_bytes": copied,
                "total_bytes": needed,
            }));
            let names = [partition.topic.to_string(), partition.partition.to_string(), state.to_owned()];
            let ids = [replicas, target, adding, removing].map(commas);
            rows.push(names.into_iter().chain(ids).chain([copied, needed].map(optional)).collect());
        }
        if rows.is_empty() {
            report.line("No reassignment is in progress.");
        }
        report.table("TOPIC PARTITION STATE REPLICAS TARGET ADDING REMOVING COPIED-BYTES TOTAL-BYTES", rows);
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum State {
    Moving,
    Completed,
    /// The partition is not being reassigned, and does not have the plan's replicas.
    Differs,
}

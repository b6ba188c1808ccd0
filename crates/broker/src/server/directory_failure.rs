//! Takes a cluster member's failed log directory out of service until restart (KIP-858).
//!
//! A standalone server waits for its disk, because nobody else has the records. In a cluster, other replicas can take over:
//! the heartbeats report every offline directory, and the controller then moves its leaders and shrinks its ISRs.

use std::sync::Arc;
use std::time::{Duration, Instant};

use weir_metadata::properties::keys;
use weir_storage::LogDir;

use super::directories::metadata_dir;
use crate::broker::Broker;
use crate::cluster::directory_assignments;
use crate::cluster::member::Member;

const CHECK_EVERY: Duration = Duration::from_millis(250);
/// Write errors that last this long mark a log directory as failed. Shorter ones, such as a full disk that retention frees,
/// do not.
const FAIL_AFTER: Duration = Duration::from_secs(5);
/// Write errors that are less than this far apart count as one lasting failure. Gaps must be allowed, because on a full disk
/// a log's test write succeeds and its next append fails again.
const MAX_GAP: Duration = Duration::from_secs(3);

/// The health of one log directory: its recent errors, and whether it has been taken out of service.
#[derive(Clone, Debug, Default)]
struct Health {
    /// When the log directory's current series of errors was first and last seen.
    errors: Option<(Instant, Instant)>,
    failed_opens: u64,
    is_retired: bool,
}

impl Health {
    /// Records a write error in a log directory. Returns whether the directory now counts as failed.
    fn note_error(&mut self, now: Instant) -> bool {
        let first = self.errors.filter(|(_, last)| now - *last <= MAX_GAP).map_or(now, |(first, _)| first);
        self.errors = Some((first, now));
        now - first >= FAIL_AFTER
    }
}

/// Reports the log directory of each replica to the controller, and watches the directories for failures, until the task is
/// aborted.
pub(super) async fn run(broker: Arc<Broker>, member: Arc<Member>) {
    let assignments = directory_assignments::run(
        &member,
        broker.node.id,
        &broker.metadata.pending_assignments,
        &broker.memory.budgets.controller,
    );
    tokio::join!(assignments, watch(&broker, &member));
}

async fn watch(broker: &Arc<Broker>, member: &Arc<Member>) {
    let mut healths = vec![Health::default(); broker.replicas.logs.dirs().len()];
    loop {
        tokio::time::sleep(CHECK_EVERY).await;
        for (dir, health) in
            broker.replicas.logs.dirs().iter().zip(&mut healths).filter(|(_, it)| !it.is_retired)
        {
            let cannot_open =
                std::mem::replace(&mut health.failed_opens, dir.failed_opens()) != health.failed_opens;
            if dir.is_online()
                && (cannot_open || has_read_only_log(broker, dir))
                && health.note_error(Instant::now())
            {
                dir.mark_offline(format!("writes have failed for {} s", FAIL_AFTER.as_secs()));
            }
            if !dir.is_online() {
                health.is_retired = true;
                retire_in_time(broker, member, dir).await;
            }
        }
    }
}

/// Takes a failed log directory out of service, which has to wait for the thread that applies metadata changes. If that wait
/// times out and the directory hangs, the broker's cluster membership fails, because the broker would otherwise continue
/// with stale metadata.
async fn retire_in_time(broker: &Arc<Broker>, member: &Arc<Member>, dir: &Arc<LogDir>) {
    let timeout =
        Duration::from_millis(broker.config.load().get(keys::LOG_DIR_FAILURE_TIMEOUT_MS).max(0) as u64);
    let owned = (Arc::clone(broker), Arc::clone(member), Arc::clone(dir));
    let mut retiring = tokio::task::spawn_blocking(move || retire(&owned.0, &owned.1, &owned.2));
    loop {
        if let Ok(retired) = tokio::time::timeout(timeout, &mut retiring).await {
            return assert!(!retired.is_err_and(|error| error.is_panic()), "cannot retire a log directory");
        } else if dir.is_hung() {
            let path = dir.path().display();
            return member.fail(format!(
                "a metadata change hangs in the log directory {path}; repair or replace its disk"
            ));
        }
    }
}

fn has_read_only_log(broker: &Broker, dir: &Arc<LogDir>) -> bool {
    let is_affected = |log: &weir_storage::Log| log.is_read_only() && Arc::ptr_eq(log.log_dir(), dir);
    let image = broker.image();
    let has_successor = |log: &weir_storage::Log| {
        let name = log.topic_partition();
        let state = image.topics().by_name(name.topic()).and_then(|it| it.partition(name.partition()));
        state.is_some_and(|state| state.leader == broker.node.id && state.isr.len() > 1)
    };
    // A full log directory is marked as failed only if that lets a partition's leadership move, because nothing could free
    // its space afterwards.
    is_affected(&broker.metadata.log)
        || broker
            .replicas
            .logs
            .any_log(|log| is_affected(log) && (!dir.is_nearly_full() || has_successor(log)))
}

fn retire(broker: &Broker, member: &Member, dir: &Arc<LogDir>) {
    if Arc::ptr_eq(dir, metadata_dir(&broker.replicas.logs, &broker.config.load())) {
        member.check_metadata_dir(dir);
    }
    let replicas = broker.stop_replicas_in(dir);
    if replicas > 0 {
        tracing::warn!(dir = %dir.path().display(), replicas, "replicas are offline until the broker is restarted");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_lasting_errors_fail_a_directory() {
        let (mut health, start) = (Health::default(), Instant::now());
        let failed =
            [0, 2, 4, 8, 10, 12, 13].map(|second| health.note_error(start + Duration::from_secs(second)));
        assert_eq!(failed, [false, false, false, false, false, false, true]);
    }
}

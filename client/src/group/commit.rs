//! A consumer's manual and automatic commits: their order, and their retries across rebalances.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Mutex, OwnedMutexGuard};
use tokio::time::{Instant, sleep, timeout_at};

use super::offsets::{commit_once, validate};
use super::shared::{Membership, Partitions, ReportOnce, Shared};
use crate::cluster::{Backoff, deadline};
use crate::{Error, ErrorCode, Offsets, Result};

/// Keeps `auto.commit.interval.ms=0` from spinning while there is nothing to commit.
const MIN_INTERVAL: Duration = Duration::from_millis(10);

#[derive(Debug, Default)]
pub(super) struct Commits {
    /// A lock that is held for the whole of an offset commit. It is fair, so commits reach the coordinator in the order of
    /// their calls.
    turn: Arc<Mutex<Ahead>>,
    failures: ReportOnce,
}

/// The partitions that were committed manually since the last `poll`. `Member::processed` only advances in `poll`, so until
/// then an auto commit would move them back.
#[derive(Debug, Default)]
struct Ahead {
    partitions: Partitions,
    since: Option<Instant>,
}

impl Ahead {
    fn expire(&mut self, shared: &Shared) {
        if self.since.is_some_and(|since| since.elapsed() > shared.member.since_last_poll()) {
            *self = Self::default();
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Manual,
    /// A manual offset commit from a language binding. The binding itself decides whether to retry it after a temporary
    /// failure.
    Single,
    /// The final auto commit for partitions that are about to be revoked.
    Final,
    /// A periodic auto commit. It is not retried, because the next one replaces it.
    Periodic,
}

pub(super) async fn manual(shared: &Arc<Shared>, offsets: &Offsets) -> Result<()> {
    commit_given(shared, offsets, Kind::Manual).await
}

pub(super) async fn single(shared: &Arc<Shared>, offsets: &Offsets) -> Result<()> {
    commit_given(shared, offsets, Kind::Single).await
}

async fn commit_given(shared: &Arc<Shared>, offsets: &Offsets, kind: Kind) -> Result<()> {
    validate(offsets)?;
    let called = Instant::now();
    let turn = shared.commits.turn.clone().lock_owned().await;
    send(shared, turn, offsets.clone(), kind, called).await
}

/// Commits what the application has processed, if auto commit is enabled.
pub(super) async fn automatic(shared: &Arc<Shared>) -> Result<()> {
    commit_processed(shared, Kind::Final).await
}

pub(super) async fn before_revocation(shared: &Arc<Shared>) {
    if let Err(error) = in_background(shared, Kind::Final).await {
        tracing::warn!(%error, "auto commit before a rebalance failed; records may be delivered again");
        report(shared, error);
    }
}

pub(super) async fn periodically(shared: &Arc<Shared>) -> Infallible {
    let Some(interval) = shared.settings.auto_commit_interval else { std::future::pending().await };
    loop {
        sleep(interval.max(MIN_INTERVAL)).await;
        if let Err(error) = in_background(shared, Kind::Periodic).await {
            tracing::debug!(%error, "auto commit failed");
            report(shared, error);
        }
    }
}

async fn in_background(shared: &Arc<Shared>, kind: Kind) -> Result<()> {
    shared.unless_host_departs(commit_processed(shared, kind)).await.unwrap_or(Ok(()))
}

/// Reports a commit's error to the application, unless a retry or a rebalance will fix it. Java's consumer only logs such
/// errors.
fn report(shared: &Shared, error: Error) {
    if error.is_retriable() || matches!(error, Error::CommitFailed { .. }) {
        return;
    }
    if shared.follows_java() {
        tracing::warn!(%error, "an automatic commit was refused");
    } else {
        shared.commits.failures.report(&*shared.member, error);
    }
}

async fn commit_processed(shared: &Arc<Shared>, kind: Kind) -> Result<()> {
    if shared.settings.auto_commit_interval.is_none() {
        return Ok(());
    }
    let mut turn = shared.commits.turn.clone().lock_owned().await;
    turn.expire(shared);
    let mut offsets = shared.member.processed();
    offsets.retain(|partition, _| !turn.partitions.contains(partition));
    let Some(hosting) = shared.settings.hosting.as_ref().filter(|_| !offsets.is_empty()) else {
        return send(shared, turn, offsets, kind, Instant::now()).await;
    };
    let result = send(shared, turn, offsets.clone(), kind, Instant::now()).await;
    hosting.host.auto_committed(offsets, result.clone().err());
    result
}

/// Sends a commit from a task of its own, which keeps the commit lock even if the caller is cancelled. Otherwise a request
/// that is already on the wire could overtake the next commit.
async fn send(
    shared: &Arc<Shared>,
    mut turn: OwnedMutexGuard<Ahead>,
    offsets: Offsets,
    kind: Kind,
    called: Instant,
) -> Result<()> {
    if offsets.is_empty() {
        return Ok(());
    }
    let shared = shared.clone();
    let commit = async move {
        let config = shared.cluster.config();
        let limit = match kind {
            Kind::Manual | Kind::Single => config.api_timeout,
            Kind::Final | Kind::Periodic => config.api_timeout.min(config.request_timeout),
        };
        let mut last = None;
        let Ok(result) = timeout_at(deadline(limit), attempts(&shared, &offsets, kind, &mut last)).await
        else {
            shared.coordinator.forget();
            return Err(Error::timeout("committing offsets", limit, last));
        };
        result?;
        if matches!(kind, Kind::Final | Kind::Periodic) {
            shared.commits.failures.reset();
        } else if shared.settings.auto_commit_interval.is_some() {
            turn.expire(&shared);
            turn.partitions.extend(offsets.into_keys());
            turn.since = Some(called);
        }
        drop(turn);
        Ok(())
    };
    tokio::spawn(crate::origin::inherit(commit)).await.unwrap_or(Err(Error::Closed))
}

async fn attempts(shared: &Shared, offsets: &Offsets, kind: Kind, last: &mut Option<Error>) -> Result<()> {
    let mut backoff = Backoff::new(shared.cluster.config());
    let mut changes = shared.membership.subscribe();
    let mut used = changes.borrow().clone();
    let failed = |code| Error::CommitFailed { group_id: shared.settings.group_id.clone(), code };
    let mut may_have_moved = kind == Kind::Single && shared.coordinator.is_known();
    loop {
        if used.is_subscribed && used.generation.is_none() {
            if kind == Kind::Single {
                // Find the coordinator before failing the commit, as Java and librdkafka do, so that an outage or an
                // authorization error is what gets reported.
                shared.coordinator.address().await?;
            }
            let is_joining = used.is_joining && shared.settings.assigning_host().is_some();
            return Err(failed(is_joining.then_some(ErrorCode::REBALANCE_IN_PROGRESS)));
        }
        let identity = used.metadata(&shared.settings);
        // A request on a dead connection must not delay the next join. If it still arrives, the coordinator refuses its generation.
        let expelled = async { drop(changes.wait_for(|now| now.generation.is_none()).await) };
        let result = tokio::select! {
            biased;
            result = commit_once(&shared.coordinator, &identity, offsets) => result,
            () = expelled, if used.is_subscribed => return Err(failed(None)),
        };
        let Err(error) = result else { return Ok(()) };
        let code = error.code();
        if used.is_subscribed && code.is_some_and(is_about_membership) {
            // A rebalance runs in the background, so it must not fail a commit of partitions that stay with this member.
            let has_moved_on = |now: &Membership| now.generation != used.generation;
            let is_rebalancing = {
                let now = changes.borrow();
                used.is_joining || now.is_joining || has_moved_on(&now)
            };
            let is_stale = code == Some(ErrorCode::STALE_MEMBER_EPOCH);
            if kind == Kind::Periodic || !(is_rebalancing || is_stale) {
                return Err(failed(code));
            }
            // The commit fails instead of waiting for the join, because a join that needs the application's assignor cannot
            // finish while the application is blocked here.
            if shared.settings.assigning_host().is_some() && changes.borrow().is_joining {
                return Err(failed(Some(ErrorCode::REBALANCE_IN_PROGRESS)));
            }
            *last = Some(error);
            let is_settled = |now: &Membership| if is_stale { has_moved_on(now) } else { !now.is_joining };
            let now = changes.wait_for(is_settled).await.map_err(|_| Error::Closed)?.clone();
            if now.member_id != used.member_id
                || !offsets.keys().all(|partition| now.owned.contains(partition))
            {
                return Err(failed(code));
            }
            used = now;
            continue;
        }
        match (kind, code) {
            // A group that has members refuses the commits of other consumers.
            (_, Some(refusal)) if shared.follows_java() && is_about_membership(refusal) => {
                return Err(failed(code));
            }
            // An auto commit ignores a topic that was deleted. The offsets of the other partitions are committed.
            (Kind::Final | Kind::Periodic, Some(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)) => return Ok(()),
            // Retry the commit once after a connection error, because other clients notice a closed connection before they
            // commit, and look for the coordinator again.
            (Kind::Single, None) if may_have_moved && matches!(error, Error::Connection { .. }) => {
                may_have_moved = false;
                continue;
            }
            (Kind::Manual | Kind::Final, _) if error.is_retriable() => *last = Some(error),
            _ => return Err(error),
        }
        backoff.wait().await;
    }
}

fn is_about_membership(code: ErrorCode) -> bool {
    matches!(
        code,
        ErrorCode::REBALANCE_IN_PROGRESS
            | ErrorCode::ILLEGAL_GENERATION
            | ErrorCode::UNKNOWN_MEMBER_ID
            | ErrorCode::STALE_MEMBER_EPOCH
            | ErrorCode::FENCED_MEMBER_EPOCH
            | ErrorCode::FENCED_INSTANCE_ID
            | ErrorCode::GROUP_ID_NOT_FOUND
    )
}

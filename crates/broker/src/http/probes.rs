//! `/livez`, `/readyz` and `/readyz/in-sync`. They lease no memory and touch no disk, so that neither load nor a recovery
//! delays them.
//!
//! A broker that is short of memory or has lost its controllers stays ready. It still serves its clients, and both
//! conditions tend to affect all brokers at once.

use std::borrow::Cow;

use super::site::{Site, Stage};

/// The result of a health probe, with the response body: `Ok` gives HTTP status 200, and `Err` gives 503.
pub(super) type Verdict = Result<&'static str, &'static str>;

/// The liveness probe. It fails only when a restart would fix the problem.
pub(super) fn liveness(site: &Site) -> Verdict {
    match site.failure.part() {
        Some(_) => Err("failed: an essential part of the server has failed; see its log\n"),
        None => Ok("live\n"),
    }
}

/// The readiness probe, which passes while clients can be served.
///
/// Neither a lost controller nor memory pressure fails it: they tend to affect all brokers at once, which keep serving.
pub(super) fn readiness(site: &Site) -> Verdict {
    liveness(site)?;
    let state = site.state();
    let broker = match (state.stage, &state.broker) {
        (Stage::Stopping, _) => return Err("stopping: the server is shutting down\n"),
        (_, None) => return Err("starting: the server is loading its metadata and logs\n"),
        (_, Some(broker)) => broker,
    };
    if broker.role.is_fenced(&broker.image()) {
        Err("fenced: the controller has fenced this broker\n")
    } else if state.stage == Stage::Starting {
        Err("starting: the listeners do not accept clients yet\n")
    } else if !broker.replicas.logs.partition_dirs().any(|dir| dir.is_online()) {
        Err("offline: all log directories are offline\n")
    } else {
        Ok("ready\n")
    }
}

/// The readiness probe for rolling restarts, which also waits until the broker has caught up.
pub(super) fn in_sync(site: &Site) -> Result<&'static str, Cow<'static, str>> {
    readiness(site).inspect_err(|_| site.catch_up.reset())?;
    let broker = site.state().broker.ok_or("stopping: the server is shutting down\n")?;
    site.catch_up.check(&broker).map(|()| "in sync\n")
}

//! The fetch of another broker's replica fetcher.
//!
//! It shares nothing with clients: its memory is the replication budget's, its session is in a table of its
//! own, and client quotas do not apply.

use std::time::{Duration, Instant};

use weir_metadata::properties::keys;
use weir_protocol::messages::k01_fetch::FetchRequest;

use super::request::{FIRST_BY_ID, session_request, session_request_bytes};
use super::response::{RESPONSE_BYTES, RESULT_BYTES, Sending, refuse};
use crate::api::error::ConnectionError;
use crate::api::request::Request;
use crate::api::response::Response;
use crate::net::Holding;
use crate::plan::WAITING_BYTES;
use crate::replica::fetch_sessions::{Context, MAX_NAME_BYTES, SessionError, WORKLIST_BYTES};
use crate::replica::leader::Urgency;
use crate::replica::leader::fetch::{FIRST_RESULTS, FollowerFetch, Leaders};
use crate::replica::read::{FetchParams, FetchPlan};
use crate::runtime;

/// The memory for the future of [`serve`], and for the temporary session of a follower fetch that has no
/// fetch session, excluding its partitions.
const FUTURE_BYTES: usize = 2048;
/// How long after a follower's fetch arrives a new high watermark is held back, so that it can be sent
/// together with records. Under load this halves the number of fetches.
const LINGER: Duration = Duration::from_millis(25);
/// How long a new high watermark is held back from a follower if consumers read from followers. It is shorter
/// than `LINGER`, because those consumers wait for the high watermark.
const SHORT_LINGER: Duration = Duration::from_millis(2);

/// Serves the fetch of a follower that is authorized for ClusterAction.
pub(super) async fn serve(
    request: &mut Request,
    leaders: &Leaders,
    fetch: FetchRequest,
) -> Result<Response, ConnectionError> {
    let arrived = Instant::now();
    request.connection.transport().inspect(|transport| transport.prefer_buffers());
    let mut params = FetchParams { read_committed: false, ..FetchParams::new(request, &fetch, u64::MAX) };
    params.deadline = params.deadline.min(arrived + leaders.max_lag);
    let (replica_id, broker_epoch) = match fetch.replica_id {
        0.. => (fetch.replica_id, -1),
        _ => (fetch.replica_state.replica_id, fetch.replica_state.replica_epoch),
    };
    let result_bytes = RESULT_BYTES + if request.version >= FIRST_BY_ID { 0 } else { MAX_NAME_BYTES };
    let own_bytes = FUTURE_BYTES + RESPONSE_BYTES + FIRST_RESULTS * result_bytes;
    let more = session_request_bytes(&fetch, result_bytes + WORKLIST_BYTES).saturating_add(own_bytes);
    let mut lease = request.move_to(&leaders.budget, more).await?;
    let (request, broker) = (&*request, &*request.broker);
    let context = match begin_session(request, leaders, fetch, replica_id, arrived) {
        Ok(context) => context,
        Err(error) => return refuse(request, error).map(Response::unmetered),
    };
    let resting_bytes = match context {
        Context::Incremental(_) => WAITING_BYTES + own_bytes as u64,
        _ => lease.bytes(),
    };
    let (image, throttle) = (&*broker.metadata.image, &*broker.replicas.throttles.leader);
    let follower = FollowerFetch {
        leaders,
        sources: broker.sources(),
        image,
        throttle,
        replica_id,
        broker_epoch,
        result_bytes,
    };
    let lingers_until = arrived + if leaders.selects_by_rack { SHORT_LINGER } else { LINGER };
    let (mut now, mut is_first) = (arrived, true);
    loop {
        lease.shrink_to(resting_bytes);
        let (mut plan, inbox) =
            follower.plan(&context, &params, lease, std::mem::take(&mut is_first).then_some(now));
        if plan.has_deferred {
            Box::pin(plan.read_deferred(follower.sources, &params, true)).await;
        }
        let is_due = reports_offsets(&context, &plan, now < lingers_until) || plan.is_due(&params);
        if is_due || now >= params.deadline {
            broker.telemetry.metrics.replication.expired_follower_fetches.inc_by(u64::from(!is_due));
            follower.count(&plan);
            inbox.note_response(&request.connection, plan.record_bytes);
            let sending = Sending { throttle_ms: 0, holding: Holding::Replication };
            return Ok(plan.into_response(request, context, &params, sending)?.unmetered());
        }
        lease = plan.into_lease();
        lease.shrink_to(resting_bytes);
        let (awaited, until) = match context {
            Context::Incremental(_) if now < lingers_until => {
                (Urgency::Urgent, lingers_until.min(params.deadline))
            }
            Context::Incremental(_) => (Urgency::Offsets, params.deadline),
            _ => (Urgency::Urgent, params.deadline),
        };
        let _waiting = broker.telemetry.metrics.waiting_fetch();
        // The follower's fetch checks its partitions for records once more, even if the wait has timed out.
        runtime::until(until, inbox.wait(awaited)).await;
        request.connection.waited(now);
        now = Instant::now();
    }
}

fn begin_session(
    request: &Request,
    leaders: &Leaders,
    fetch: FetchRequest,
    replica_id: i32,
    now: Instant,
) -> Result<Context, SessionError> {
    let (broker, asked) = (&request.broker, session_request(request, fetch));
    let (context, limit) = leaders.sessions.begin(asked, now, || broker.random_i32())?;
    if limit.is_some() {
        let what = format_args!(
            "cannot create a fetch session for follower {replica_id}; replication will be slower"
        );
        broker.telemetry.limit_reached(keys::MEMORY_BUDGET_BYTES.name, &what);
    }
    Ok(context)
}

/// Whether the plan is sent for its offsets, however few records it has.
fn reports_offsets(context: &Context, plan: &FetchPlan, is_lingering: bool) -> bool {
    match context {
        Context::Incremental(_) => !is_lingering && plan.results.iter().any(|it| it.records.is_none()),
        // The follower's next fetch is incremental, and can wait with less memory.
        Context::Full(_) => true,
        Context::Sessionless(_) => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_followers_fetch_fits_in_its_lease() {
        fn size<'a, F>(_: impl Fn(&'a mut Request, &'a Leaders, FetchRequest) -> F) -> usize {
            size_of::<F>()
        }
        const SESSION_BYTES: usize = 384;
        assert!(
            size(serve) + size_of::<tokio::time::Sleep>() + SESSION_BYTES <= FUTURE_BYTES,
            "{}",
            size(serve)
        );
    }
}

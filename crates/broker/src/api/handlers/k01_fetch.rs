//! Fetch: the response is a list of headers and file ranges. Records are sent with `sendfile`; they enter
//! this process only with TLS, and where a range is small.
//!
//! A plan collects file ranges from the partitions of the session, or of the request, up to the byte limit.
//! If they are less than the client's minimum, the request waits until a partition changes, and plans again.
//! If `max.waiting.requests` requests are already waiting, the response has what is available, with a
//! throttle time.
//!
//! A follower that has left the ISR returns OFFSET_NOT_AVAILABLE from its high watermark on, so that the
//! consumer neither waits there nor resets its position.

mod consumer;
mod follower;
mod memory;
mod request;
mod response;

use std::sync::Arc;
use std::time::Duration;

use weir_metadata::acl::{Operation, Resource};
use weir_protocol::messages::k01_fetch::FetchRequest;

use self::consumer::{ConsumerFetch, begin_session};
use self::memory::FetchMemory;
#[cfg(test)]
pub(crate) use self::memory::PREPAID_BYTES;
use self::request::{is_from_replica, session_request_bytes};
use crate::api::error::ConnectionError;
use crate::api::request::Request;
use crate::api::response::Response;
use crate::replica::fetch_sessions::Cached;

pub(crate) async fn handle(mut request: Request) -> Result<Option<Response>, ConnectionError> {
    // Each plan checks the client's permissions, and a response without a plan names no topic.
    request.authorized();
    let broker = Arc::clone(&request.broker);
    let asked = request.decode(FetchRequest::decode)?;
    if is_from_replica(&asked)
        && let Some(member) = broker.role.member()
        && request.access().allows(Operation::ClusterAction, Resource::Cluster)
    {
        return Box::pin(follower::serve(&mut request, &member.leaders, asked)).await.map(Some);
    }

    let fetch = ConsumerFetch::new(&request, &asked);
    request.lease_more(session_request_bytes(&asked, size_of::<Cached>())).await?;
    let context = match begin_session(&request, asked) {
        Ok(context) => context,
        Err(error) => return response::refuse(&request, error).map(Some),
    };
    let mut memory = FetchMemory::new(&broker, &context);

    loop {
        let Some(lease) = memory.lease_for_plan(&mut request).await? else {
            return response::empty(&request, &context, fetch.throttle_time()).await.map(Some);
        };
        // The plan's lease now covers the request.
        request.park();
        let (mut plan, changes) = fetch.plan(&request, &context, lease);
        if plan.has_deferred {
            Box::pin(plan.read_deferred(broker.sources(), &fetch.params, false)).await;
        }
        if fetch.is_due(&plan) {
            return fetch.respond(&request, context, plan, memory.sending(Duration::ZERO)).map(Some);
        }
        if request.holds_up_full_sockets() || !memory.may_wait(&request) {
            return fetch.respond(&request, context, plan, memory.sending(fetch.throttle_time())).map(Some);
        }
        drop(plan);
        fetch.wait_for_records(&request, &changes).await;
    }
}

//! Applies quotas to a connection: meters each request, reports the delay in its response, and then stops reading (KIP-219).
//!
//! A delayed client gets its response at once, with `throttle_time_ms`, and its connection is then not read for that long.
//! The connection holds no read window meanwhile, and is neither idle nor stalled.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::task::Poll;
use std::time::{Duration, Instant};

use weir_net::Receiver;
use weir_protocol::messages::ApiKey;

use super::context::RequestContext;
use super::response::Response;
use crate::broker::Broker;
use crate::security::quotas::Client;

/// How often a throttled connection marks itself as active, so that it is not closed as idle, and checks whether its peer
/// has gone.
const TICK_MS: u32 = 250;

/// The quota throttling state of one connection.
#[derive(Default)]
pub(super) struct Throttle {
    /// The client against whose quota the current request is counted.
    client: Option<Client>,
    /// The microseconds that threads have worked for this connection and that are not recorded in its quota yet.
    busy_us: u32,
    /// The throttle delay that has not been applied yet.
    delay_ms: u32,
}

impl Throttle {
    /// Starts metering a request.
    #[inline]
    pub(super) fn begin(&mut self, broker: &Broker, context: &RequestContext) {
        self.client = broker.security.quotas.client(&context.connection, &context.client_id);
    }

    /// Runs `work`, and counts the time in which it occupies a thread; waits do not count.
    pub(super) fn timed<F: Future + Unpin>(&mut self, mut work: F) -> impl Future<Output = F::Output> {
        poll_fn(move |context| {
            let began = self.client.map(|_| Instant::now());
            let poll = Pin::new(&mut work).poll(context);
            if let Some(began) = began {
                let us = u32::try_from(began.elapsed().as_nanos().div_ceil(1000)).unwrap_or(u32::MAX);
                self.busy_us = self.busy_us.saturating_add(us);
            }
            poll
        })
    }

    /// Records a handled request of `size` bytes, and writes the longest of its delays into `response`.
    #[inline]
    pub(super) fn charge(
        &mut self,
        broker: &Broker,
        (api, version): (ApiKey, i16),
        size: usize,
        mut response: Option<Response>,
    ) -> Option<Response> {
        let Some(client) = self.client else { return response };
        let busy = Duration::from_micros(std::mem::take(&mut self.busy_us).into());
        if response.as_ref().is_some_and(|response| response.is_unmetered) {
            return response;
        }
        let own_ms = match api {
            ApiKey::Produce => broker.security.quotas.produced(client, size),
            _ => response.as_ref().map_or(0, |response| response.throttle_ms),
        };
        // As in Kafka, a Produce request with acks=0 is exempt from the request quota.
        let delay_ms = response.as_ref().map_or(own_ms, |response| {
            broker.security.quotas.worked(client, busy, response.controller_throttle_ms, own_ms)
        });
        self.delay_ms = self.delay_ms.max(delay_ms);
        if let Some(response) = response.as_mut().filter(|_| delay_ms > 0) {
            response.report_throttle(api, version, delay_ms);
        }
        response
    }

    /// Returns the throttle delay to apply now. The delay is postponed while requests remain in a pooled read buffer, so
    /// that a throttled connection holds no such buffer.
    #[inline]
    pub(super) fn due(&mut self, receiver: &mut Receiver) -> Option<u32> {
        (self.delay_ms > 0 && receiver.release_window()).then(|| std::mem::take(&mut self.delay_ms))
    }
}

/// Stops reading from a throttled connection for `delay_ms`, or until the peer closes it. Requests that the peer sent before
/// closing are still handled.
pub(super) async fn mute(receiver: &Receiver, mut delay_ms: u32) {
    while delay_ms > 0 {
        let step_ms = delay_ms.min(TICK_MS);
        tokio::time::sleep(Duration::from_millis(step_ms.into())).await;
        delay_ms -= step_ms;
        receiver.state.active();
        if poll_fn(|context| Poll::Ready(pin!(receiver.peer_gone()).poll(context).is_ready())).await {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_takes_no_more_memory_than_the_request_before_it() {
        fn size_of_mute<'a, F>(_: impl Fn(&'a Receiver, u32) -> F) -> usize {
            size_of::<F>()
        }
        let size = size_of_mute(mute);
        assert!(size <= size_of::<RequestContext>() + crate::api::context::CLIENT_ID_BYTES, "{size}");
    }
}

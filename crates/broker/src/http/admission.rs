//! Admission of HTTP connections: one that has sent no request is closed to admit a new one, and a loopback listener checks
//! the `Host` header.

use std::collections::VecDeque;
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use tokio::sync::Notify;
use weir_queue::{OwnedPermit, Queue, Wait};

/// How long a new HTTP connection has to send its request before it may be closed to admit another connection.
const GRACE: Duration = Duration::from_millis(100);
/// How often an HTTP connection that waits for a slot looks for a connection that has sent no request, to replace it.
const RETRY: Duration = Duration::from_millis(10);

/// The slot that one HTTP connection occupies, out of a fixed number.
pub(super) struct Slot {
    opened: Instant,
    has_request: AtomicBool,
    eviction: Notify,
    _permit: OwnedPermit,
}

impl Slot {
    /// Records that this HTTP connection has sent a request, so that it is no longer closed to admit another connection.
    pub(super) fn note_request(&self) {
        self.has_request.store(true, Ordering::Relaxed);
    }

    /// Returns when this HTTP connection must close to free its slot for another.
    pub(super) async fn evicted(&self) {
        self.eviction.notified().await;
        if self.has_request.load(Ordering::Relaxed) {
            std::future::pending().await
        }
    }
}

/// The fixed number of slots that limits how many HTTP connections are served at once.
pub(super) struct Slots {
    free: Queue,
    /// The connections that have sent no request, oldest first.
    without_request: VecDeque<Weak<Slot>>,
}

impl Slots {
    pub(super) fn new(count: usize) -> Self {
        Slots {
            free: Queue::new(Wait::HttpConnections, count),
            without_request: VecDeque::with_capacity(count),
        }
    }

    /// Waits for a free HTTP connection slot. While none is free, closes the oldest connection that has sent no request.
    pub(super) async fn take(&mut self) -> Arc<Slot> {
        loop {
            self.without_request
                .retain(|slot| slot.upgrade().is_some_and(|slot| !slot.has_request.load(Ordering::Relaxed)));
            if self.free.available() == 0
                && let Some(oldest) = self.without_request.front().and_then(Weak::upgrade)
                && oldest.opened.elapsed() >= GRACE
            {
                oldest.eviction.notify_one();
            }
            if let Ok(_permit) = tokio::time::timeout(RETRY, self.free.acquire_owned()).await {
                let (has_request, eviction) = (AtomicBool::new(false), Notify::new());
                let slot = Arc::new(Slot { opened: Instant::now(), has_request, eviction, _permit });
                self.without_request.push_back(Arc::downgrade(&slot));
                return slot;
            }
        }
    }
}

/// Whether a `Host` header is safe from DNS rebinding. It is safe if it is an IP address, a name without a domain, a name
/// under `localhost`, or the listener's host name `own`. Input is untrusted.
pub(super) fn is_local_host(header: &[u8], own: &str) -> bool {
    let Ok(authority) = hyper::http::uri::Authority::try_from(header) else { return false };
    let host = authority.host().trim_matches(['[', ']']).to_ascii_lowercase();
    host.parse::<IpAddr>().is_ok()
        || !host.contains('.')
        || host.trim_end_matches('.').rsplit('.').next() == Some("localhost")
        || host.eq_ignore_ascii_case(own)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_names_that_a_web_site_cannot_own_are_local() {
        for host in [
            "localhost:9404",
            "LOCALHOST.",
            "a.localhost",
            "127.0.0.1",
            "[::1]:9404",
            "broker-1",
            "own.example",
        ] {
            assert!(is_local_host(host.as_bytes(), "own.example"), "{host}");
        }
        for host in ["example.com:9404", "localhost.example.com", "127.0.0.1.example.com", "a b", ""] {
            assert!(!is_local_host(host.as_bytes(), "own.example"), "{host}");
        }
    }
}

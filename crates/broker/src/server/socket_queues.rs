//! Decides when the queues of all sockets are measured against `socket.buffers.max.bytes`.
//!
//! A socket that the broker does not read fills without any event, and measuring it takes a system call. All sockets are
//! therefore measured twice a second, and at once when a cheap indicator rises: the kernel's count of all TCP memory on the
//! machine, or the sum of what sockets have measured for themselves.

use std::fmt::Arguments;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::time::Duration;

use weir_metadata::properties::keys;
use weir_net::{ConnectionState, SocketBuffers, SocketReview, review_sockets};

use crate::broker::Broker;

const REVIEW_EVERY: Duration = Duration::from_millis(500);
/// The margin above the threshold holds what arrives at this rate, 40 Gbit/s, between two looks at the indicators.
const BURST_BYTES_PER_MS: u64 = 5_000_000;
const SHORTEST_INTERVAL: Duration = Duration::from_millis(5);

pub(super) async fn run(broker: Arc<Broker>) {
    watch_for_bursts(&broker);
    loop {
        tokio::time::sleep(REVIEW_EVERY).await;
        review(&broker);
    }
}

/// Applies the limit to all sockets, and reports what it has done.
fn review(broker: &Broker) {
    let (total, accepted) = (&broker.network.socket_buffers, broker.network.registry.states());
    let outgoing = broker.role.member().map(|role| role.cluster.peers.dialer().transports());
    let stall_timeout =
        Duration::from_millis(broker.config.load().get(keys::RECEIVE_STALL_TIMEOUT_MS).unsigned_abs());
    let SocketReview { queued_bytes, has_begun, evicted } =
        review_sockets(total, &accepted, &outgoing.unwrap_or_default(), stall_timeout);
    let report = |action: Arguments<'_>| {
        let what = format_args!("{action}: sockets hold {queued_bytes} of {} bytes", total.limit());
        broker.telemetry.limit_reached(keys::SOCKET_BUFFERS_MAX_BYTES.name, &what);
    };
    if has_begun {
        report(format_args!("shrinking socket buffers"));
    }
    for ConnectionState { id, peer, .. } in evicted {
        report(format_args!("closing stalled connection {id} from {peer}"));
        broker.network.registry.close(*id);
    }
}

/// Watches the indicators on the watchdog's thread, because a burst can keep all workers busy.
fn watch_for_bursts(broker: &Arc<Broker>) {
    let (total, weak) = (Arc::clone(&broker.network.socket_buffers), Arc::downgrade(broker));
    let margin_bytes = total.limit() - total.threshold_bytes();
    let interval = Duration::from_millis(margin_bytes / BURST_BYTES_PER_MS).max(SHORTEST_INTERVAL);
    let statistics = File::open("/proc/self/net/sockstat").ok();
    let mut lowest = Indicators::default();
    broker.lifecycle.watchdog.also_run(move || {
        if !total.is_overcommitted(total.sockets()) {
            return Duration::MAX;
        }
        let machine_bytes = statistics.as_ref().and_then(read_tcp_bytes).unwrap_or(0);
        if lowest.rises_to(Indicators { machine_bytes, own_bytes: total.granted() }, &total)
            && let Some(broker) = weak.upgrade()
        {
            review(&broker);
            lowest = Indicators { machine_bytes, own_bytes: total.granted() };
        }
        interval
    });
}

#[derive(Clone, Copy, Default)]
struct Indicators {
    machine_bytes: u64,
    own_bytes: u64,
}

impl Indicators {
    /// Keeps the lowest values, and returns whether one has risen by enough to measure all sockets.
    fn rises_to(&mut self, now: Self, total: &SocketBuffers) -> bool {
        self.machine_bytes = self.machine_bytes.min(now.machine_bytes);
        self.own_bytes = self.own_bytes.min(now.own_bytes);
        let risen_bytes = (now.machine_bytes - self.machine_bytes).max(now.own_bytes - self.own_bytes);
        let halfway_bytes = total.threshold_bytes().saturating_sub(self.own_bytes) / 2;
        let smallest_step_bytes = total.limit() / 16;
        risen_bytes >= halfway_bytes.max(smallest_step_bytes)
    }
}

fn read_tcp_bytes(statistics: &File) -> Option<u64> {
    let mut buffer = [0; 256];
    let length = statistics.read_at(&mut buffer, 0).ok()?;
    let line = str::from_utf8(&buffer[..length]).ok()?.lines().find(|line| line.starts_with("TCP:"))?;
    let pages: u64 = line.rsplit_once(" mem ")?.1.parse().ok()?;
    Some(pages.saturating_mul(rustix::param::page_size() as u64))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_closer_the_threshold_is_the_smaller_a_rise_starts_a_measurement() {
        let total = SocketBuffers::new(1600, -1, -1);
        for (own_bytes, step_bytes) in [(0, 400), (400, 200), (790, 100), (1500, 100)] {
            let mut lowest = Indicators { machine_bytes: 9000, own_bytes };
            let mut rises =
                |machine_bytes, own_bytes| lowest.rises_to(Indicators { machine_bytes, own_bytes }, &total);
            assert!(!rises(5000, own_bytes) && !rises(4999 + step_bytes, own_bytes + step_bytes - 1));
            assert!(rises(5000 + step_bytes, own_bytes) && rises(5000, own_bytes + step_bytes));
        }
    }
}

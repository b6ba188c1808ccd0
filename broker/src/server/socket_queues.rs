//! Measures the queues of all sockets, and enforces `socket.buffers.max.bytes`.
//!
//! A socket that the broker does not read fills without any event, and measuring it takes a system call. All sockets are
//! therefore measured twice a second, and at once when a cheap indicator rises: the kernel's count of all TCP memory on the
//! machine, or the sum of what sockets have measured for themselves.

use std::cmp::Reverse;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::time::Duration;

use weir_metadata::properties::keys;
use weir_net::{SocketBuffers, Transport};

use crate::broker::Broker;

const MEASURE_EVERY: Duration = Duration::from_millis(500);
/// Nobody is closed after this many measurements that find the queues full, because a broker that was paused soon reads them.
const PATIENT_ROUNDS: u64 = 2;
/// A connection that has made progress within this time is never closed to free the memory of its socket queues.
const STALLED: Duration = Duration::from_secs(1);
/// The margin above the threshold holds what arrives at this rate, 40 Gbit/s, between two looks at the indicators.
const BURST_BYTES_PER_MS: u64 = 5_000_000;
const SHORTEST_INTERVAL: Duration = Duration::from_millis(5);

pub(super) async fn run(broker: Arc<Broker>) {
    watch_for_bursts(&broker);
    let (total, mut full_rounds) = (&broker.network.socket_buffers, 0);
    loop {
        tokio::time::sleep(MEASURE_EVERY).await;
        measure(&broker);
        let is_full = total.granted() > total.limit() || total.take_shortage() > 0;
        full_rounds = if is_full { full_rounds + 1 } else { 0 };
        if full_rounds > PATIENT_ROUNDS {
            close_stalled(&broker);
        }
    }
}

/// Measures all sockets, and gives them their ceilings or lifts those.
fn measure(broker: &Broker) {
    let (total, connections) = (&broker.network.socket_buffers, broker.network.registry.states());
    let to_brokers = broker.role.member().map(|role| role.cluster.peers.dialer().transports());
    let accepted = connections.iter().filter_map(|connection| connection.transport());
    let transports = accepted.chain(to_brokers.iter().flatten().cloned());
    let queued_bytes: u64 = transports.clone().map(|transport| transport.queued_bytes()).sum();
    let has_begun = total.review();
    transports.for_each(|transport| transport.rebalance_buffers());
    if has_begun {
        let what =
            format_args!("shrinking socket buffers: sockets hold {queued_bytes} of {} bytes", total.limit());
        broker.telemetry.limit_reached(keys::SOCKET_BUFFERS_MAX_BYTES.name, &what);
    }
}

/// While the queues exceed their limit, closes the stalled connections that hold the most. If they only leave too little for
/// busy connections, it closes those that have been stalled for `receive.stall.timeout.ms`.
fn close_stalled(broker: &Broker) {
    let mut stalled: Vec<_> = (broker.network.registry.states().into_iter())
        // An idle client whose next request has just arrived is not stalled.
        .filter(|connection| connection.idle() >= STALLED && !connection.is_ready_to_read())
        .map(|connection| (connection.transport().as_deref().map_or(0, Transport::queued_bytes), connection))
        .filter(|(queued, _)| *queued > 0)
        .collect();
    stalled.sort_unstable_by_key(|(queued, _)| Reverse(*queued));
    let buffers = &broker.network.socket_buffers;
    let (limit, mut total, mut shortage) = (buffers.limit(), buffers.granted(), buffers.take_shortage());
    let timeout =
        Duration::from_millis(broker.config.load().get(keys::RECEIVE_STALL_TIMEOUT_MS).unsigned_abs());
    for (queued, connection) in stalled {
        if total <= limit && (shortage == 0 || connection.idle() < timeout) {
            continue;
        }
        let (id, peer) = (connection.id, connection.peer);
        let what = format_args!(
            "closing stalled connection {id} from {peer}: sockets hold {total} of {limit} bytes"
        );
        broker.telemetry.limit_reached(keys::SOCKET_BUFFERS_MAX_BYTES.name, &what);
        // Close the connection with a TCP reset. Without that, the kernel frees the socket's queue only when its own timeout
        // ends.
        let _ = connection.transport().map(|transport| transport.reset_on_close());
        broker.network.registry.close(id);
        (total, shortage) = (total.saturating_sub(queued), shortage.saturating_sub(queued));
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
            measure(&broker);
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

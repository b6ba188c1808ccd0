//! Measures all sockets that share a limit on their buffers, and applies that limit to each.

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Duration;

use crate::buffers::{SocketBuffers, Stall};
use crate::progress::ConnectionState;
use crate::transport::Transport;

/// The result of [`review_sockets`].
#[derive(Debug)]
pub struct SocketReview<'a> {
    /// The bytes in all queues.
    pub queued_bytes: u64,
    /// Whether a shortage has begun.
    pub has_begun: bool,
    /// The stalled connections that the caller must close.
    pub evicted: Vec<&'a ConnectionState>,
}

/// Gives the sockets their ceilings or lifts those, and evicts stalled peers among `accepted`, the largest queues first.
pub fn review_sockets<'a>(
    total: &SocketBuffers,
    accepted: &'a [Arc<ConnectionState>],
    outgoing: &[Arc<Transport>],
    stall_timeout: Duration,
) -> SocketReview<'a> {
    let sockets = accepted.iter().filter_map(|it| Some((it.transport()?, Some(&**it))));
    let sockets = sockets.chain(outgoing.iter().map(|it| (Arc::clone(it), None)));
    let (mut unread_bytes, mut stalled) = (0, Vec::new());
    for (transport, connection) in sockets.clone() {
        let queues @ [received_bytes, sent_bytes] = transport.measure_queues();
        let stall = connection.and_then(|it| {
            let is_at_fault = || it.waits_for_peer() && it.now_ms() >= it.excused_until_ms();
            Some((it, Stall::of(queues, (it.idle(), stall_timeout), is_at_fault)?))
        });
        match stall {
            Some((it, stall)) => stalled.push((received_bytes.saturating_add(sent_bytes), stall, it)),
            None => unread_bytes += u64::from(received_bytes),
        }
    }
    let (queued_bytes, has_begun) = (total.granted(), total.record_review(unread_bytes));
    sockets.for_each(|(transport, _)| transport.rebalance_buffers());

    stalled.sort_unstable_by_key(|(bytes, ..)| Reverse(*bytes));
    let evicted = stalled.into_iter().filter_map(|(_, stall, connection)| {
        let transport = connection.transport().filter(|it| it.is_evicted(stall))?;
        // Without a reset, the kernel keeps the socket's queue until its own timeout ends.
        let _ = transport.reset_on_close();
        Some(connection)
    });
    SocketReview { queued_bytes, has_begun, evicted: evicted.collect() }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::io::{IoSlice, Write};

    use super::*;

    #[tokio::test]
    async fn only_the_peer_that_does_not_read_is_evicted() {
        let total = SocketBuffers::new(1024, -1, -1);
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (mut connections, mut ends) = (Vec::new(), Vec::new());
        for id in 0..2 {
            let peer = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
            let (socket, address) = listener.accept().await.unwrap();
            socket.writable().await.unwrap();
            let transport = Arc::new(Transport::plaintext(socket).with_buffers(&total));
            connections.push(Arc::new(ConnectionState::new(id, address, 0)));
            connections[id as usize].reads_from(&transport);
            ends.push((transport, peer));
        }
        ends[0].1.write_all(&[0; 10_000]).unwrap();
        let evicted = || -> Vec<u64> {
            review_sockets(&total, &connections, &[], Duration::ZERO).evicted.iter().map(|it| it.id).collect()
        };
        // The sends continue until the peer's window is closed, and the last of them stays in the queue.
        let fill = async {
            loop {
                ends[1].0.send_vectored(&mut [IoSlice::new(&[0; 4096])]).await.unwrap();
            }
        };
        let watch = async {
            loop {
                tokio::time::sleep(Duration::from_millis(20)).await;
                if let ids @ [_, ..] = &evicted()[..] {
                    break ids.to_vec();
                }
            }
        };
        let first = tokio::select! { ids = watch => ids, never = fill => never };
        assert_eq!(first, [1]);
        assert!(connections[0].has_unread_requests() && total.is_full());
    }
}

//! Spool space: backpressure, and senders that stall or disconnect.

use std::io::Write;
use std::net::TcpStream;

use super::*;

fn wait_for(server: &Running, metric: &str, condition: impl Fn(u64) -> bool) {
    weir_testkit::wait_until_or(
        || condition(server.metric(metric)),
        || format!("{metric} = {}", server.metric(metric)),
    );
}

/// Opens connections that each send the first `bytes` of a Produce request with a 12 MB batch, and then stall.
fn stall(server: &Running, connections: usize, bytes: usize) -> Vec<TcpStream> {
    let frame = support::frame(&produce_request("t", 0, batch(40_000)), 9, 1, &[]);
    let connect = |count| {
        let mut stream = TcpStream::connect(server.address()).unwrap();
        stream.write_all(&frame[..bytes]).unwrap();
        wait_for(server, "weir_spool_used_bytes", |used| used as usize > count * (bytes - 200));
        stream
    };
    (1..=connections).map(connect).collect()
}

#[test]
fn concurrent_batches_above_the_spool_limit_are_all_appended_beside_small_ones() {
    let server = start("max.spool.bytes=8MiB");
    let mut client = server.client();
    client.create(&[("t", 1, &[])]);
    let large = batch(30_000);
    let mut small = 0;
    std::thread::scope(|scope| {
        let senders = [(); 10].map(|()| scope.spawn(|| server.client().produce_batch("t", 0, large.clone())));
        while senders.iter().any(|sender| !sender.is_finished()) {
            client.produce("t", 0, Codec::ALL[small % 5], &[1_700_000_000_000]);
            small += 1;
            assert!(server.metric("weir_spool_used_bytes") <= (4 << 20) + large.len() as u64);
        }
    });
    let batches = stored(&server, "t");
    assert_eq!(batches.len(), 10 + small);
    assert_eq!(batches.iter().filter(|(_, body)| body[..] == large[HEADER_SIZE_BYTES..]).count(), 10);
}

#[test]
fn declared_sizes_take_no_space_and_abandoned_batches_leave_nothing() {
    let server = start("max.spool.bytes=8MiB\nreceive.stall.timeout.ms=3600000");
    server.client().create(&[("t", 1, &[])]);
    let stalled = stall(&server, 20, 5000);
    assert_eq!(server.client().produce_batch("t", 0, batch(20_000)).base_offset, 0);
    assert_eq!(server.metric("weir_spool_files"), 20);
    drop(stalled);
    wait_for(&server, "weir_spool_files", |files| files == 0);
    assert_eq!((server.metric("weir_spool_used_bytes"), stored(&server, "t").len()), (0, 1));
    server.assert_at_rest();
}

#[test]
fn a_stalled_sender_is_disconnected_when_another_waits_for_its_space() {
    let server = start("max.spool.bytes=8MiB\nreceive.stall.timeout.ms=2000");
    server.client().create(&[("t", 1, &[])]);
    let _stalled = stall(&server, 1, 5 << 20);
    assert_eq!(server.client().produce_batch("t", 0, batch(20_000)).base_offset, 0);
    assert_eq!(server.limit_reached("receive.stall.timeout.ms"), 1);
}

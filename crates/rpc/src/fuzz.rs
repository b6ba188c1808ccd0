//! The fuzz entry of the Fetch decoder, and the means to fuzz code that reads a [`Frame`].

use std::io::IoSlice;
use std::sync::Arc;

use tokio::net::{TcpListener, TcpStream};
use weir_budget::{Budget, ChunkPool};
use weir_net::{ConnectionState, Frame, FrameError, Receiver, Transport, WINDOW_BYTES};
use weir_protocol::messages::FetchResponse;
use weir_protocol::wire::Reader;

use crate::fetch::{ResponseStream, Watchdog};

/// Runs `read` on a frame of `bytes`, which arrive over a loopback connection.
pub fn with_frame<T>(bytes: &[u8], read: impl AsyncFnOnce(&mut Frame<'_>) -> T) -> T {
    let run = async {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let peer = Transport::plaintext(TcpStream::connect(listener.local_addr()?).await?);
        let (stream, address) = listener.accept().await?;
        let sent = bytes.to_vec();
        // The task's result keeps the peer open until this side has reset the connection, so no port stays in TIME_WAIT.
        let _peer = tokio::spawn(async move { (peer.send_vectored(&mut [IoSlice::new(&sent)]).await, peer) });
        let state = Arc::new(ConnectionState::new(0, address, 0));
        let (windows, chunks) = (Budget::root("windows", WINDOW_BYTES as u64), ChunkPool::of(WINDOW_BYTES));
        let mut receiver = Receiver::new(Transport::plaintext(stream), state, windows, chunks);
        receiver.transport.reset_on_close()?;
        std::io::Result::Ok(read(&mut Frame::new(&mut receiver, bytes.len())).await)
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(run).expect("a loopback connection")
}

/// Fuzzes the streaming Fetch decoder. The input is a byte that selects the version, then the body of a Fetch response. If
/// the generated decoder accepts the body, the streaming one must yield the same values, unless a name exceeds the limit of
/// a [`Frame`].
pub fn fuzz_fetch_stream(bytes: &[u8]) {
    let Some((version, body)) = bytes.split_first() else { return };
    let (version, mut reader) = (4 + i16::from(version % 15), Reader::new(body, 1 << 20));
    let whole = FetchResponse::decode(&mut reader, version).ok().filter(|_| reader.remaining() == 0);
    match with_frame(body, async |frame| compare(frame, version, whole.as_ref()).await) {
        Ok(()) | Err(FrameError::Malformed { what: "topic" | "host", value: 513.., .. }) => {}
        Err(error) => assert!(whole.is_none(), "{error}"),
    }
}

async fn compare(
    frame: &mut Frame<'_>,
    version: i16,
    whole: Option<&FetchResponse>,
) -> Result<(), FrameError> {
    let topics = whole.iter().flat_map(|whole| &whole.responses);
    let mut expected = topics.flat_map(|topic| &topic.partitions).fuse();
    let mut stream = ResponseStream::begin(frame, version).await?;
    let node = whole.and_then(|whole| whole.node_endpoints.first());
    stream.wanted_endpoint = Some(node.map_or(0, |node| node.node_id));
    while let Some(header) = stream.next_partition(frame, 0).await? {
        let mut records = vec![0; header.records_bytes / 2];
        stream.read_records(frame, &mut records).await?;
        let tags = stream.end_partition(frame, &Watchdog::default()).await?;
        let Some(it) = whole.map(|_| expected.next().expect("a partition")) else { continue };
        assert_eq!(
            (header.index, header.error, header.high_watermark, header.log_start_offset),
            (it.partition_index, it.error_code, it.high_watermark, it.log_start_offset)
        );
        let all = it.records.as_deref().unwrap_or_default();
        assert!(all.len() == header.records_bytes && all.starts_with(&records));
        let (diverging, leader, snapshot) = (&it.diverging_epoch, &it.current_leader, &it.snapshot_id);
        assert_eq!(tags.diverging_epoch.unwrap_or((-1, -1)), (diverging.epoch, diverging.end_offset));
        assert_eq!(tags.current_leader.unwrap_or((-1, -1)), (leader.leader_id, leader.leader_epoch));
        assert_eq!(tags.snapshot_id.unwrap_or((-1, -1)), (snapshot.end_offset, snapshot.epoch));
    }
    assert!(frame.remaining() == 0 && expected.next().is_none());
    assert!(whole.is_none() || stream.endpoint == node.map(|node| (node.host.clone(), node.port)));
    Ok(())
}

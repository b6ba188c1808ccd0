//! Sends the records of a fetch response: those in the page cache directly from the worker thread, the others through their
//! log directory's disk queue.

use std::io;
use std::os::fd::AsFd;
use std::time::{Duration, Instant};

use weir_net::Receiver;
use weir_storage::FileRange;
use weir_tier::segment::SendTurns;

use crate::api::error::ConnectionError;
use crate::replica::RecordSource;
use crate::runtime::scheduling::watch_yields;
use crate::runtime::task::block_in_place;

/// The bytes of a file range that one check for presence in the page cache covers.
const WINDOW_BYTES: u64 = 1 << 20;
/// If the client takes longer than this to read, the records may have been evicted from the page cache meanwhile.
const CACHED_FOR: Duration = Duration::from_millis(100);

/// Sends fetched records to the client. Not cancel-safe: after a cancelled send, the connection must be closed.
pub(super) async fn send(records: &RecordSource, receiver: &Receiver) -> Result<(), ConnectionError> {
    let window_bytes = if records.is_remote() { SendTurns::TURN_BYTES } else { WINDOW_BYTES };
    for range in records.ranges() {
        let end = range.position + u64::from(range.length);
        for start in (range.position..end).step_by(window_bytes as usize) {
            if let RecordSource::Remote(remote, _) = records {
                watch_yields(std::pin::pin!(remote.turns.wait())).await;
            }
            send_window(records, range, start, end.min(start + window_bytes), receiver)
                .await
                .map_err(|error| attribute(error, range))?;
        }
    }
    Ok(())
}

/// Tells our own failures from those of the connection. An error without a number comes from TLS, from a disk queue that has
/// reported it, or from a truncation.
fn attribute(error: io::Error, range: &FileRange) -> ConnectionError {
    use io::ErrorKind::{
        BrokenPipe, ConnectionAborted, ConnectionReset, HostUnreachable, NetworkDown, NetworkUnreachable,
        NotConnected, TimedOut,
    };
    let is_of_peer = matches!(
        error.kind(),
        BrokenPipe
            | ConnectionAborted
            | ConnectionReset
            | HostUnreachable
            | NetworkDown
            | NetworkUnreachable
            | NotConnected
            | TimedOut
    );
    if is_of_peer || error.raw_os_error().is_none() {
        return error.into();
    }
    ConnectionError::Records { path: range.file.path().into(), error }
}

async fn send_window(
    records: &RecordSource,
    range: &FileRange,
    mut position: u64,
    end: u64,
    receiver: &Receiver,
) -> io::Result<()> {
    records.prefetch_after(position, end, false);
    let mut is_cached = false;
    while position < end {
        is_cached = is_cached || records.is_cached(range, position, end - position);
        let send = || receiver.transport.try_send_file(range.file.as_fd(), position, end - position);
        let sent = if is_cached {
            send()
        } else {
            let _peer_is_not_stalled = receiver.state.waits_for_memory();
            let _permit = records.queue().admit().await.map_err(io::Error::other)?;
            block_in_place(|| {
                is_cached = records.disk().read_ahead.load(&range.file, position, end - position);
                if is_cached {
                    records.prefetch_after(position, end, true);
                }
                // Records that were already sent are not evicted from the page cache if they are remote, because readers
                // share the cached files of remote segments.
                if !records.is_remote() {
                    records.disk().page_cache.release_before(&range.file, position);
                }
                send()
            })
        };
        match sent {
            Ok(count) => {
                position += count;
                receiver.state.progressed_if_holding();
                tokio::task::coop::consume_budget().await;
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                let began = Instant::now();
                receiver.transport.writable().await?;
                is_cached &= began.elapsed() < CACHED_FOR;
            }
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

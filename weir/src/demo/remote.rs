//! The demo's tiered storage load: many consumers read old records at once from a `file://` remote store, with fetches of 55
//! MiB.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use tokio::task::JoinSet;
use weir_protocol::records::{BatchBuilder, Codec};

use super::attack::{Plan, now_ms};
use super::tally::{Outcome, Tally};
use crate::load::LoadError;
use crate::load::client::Client;
use crate::load::fetch::fetch_stream;
use crate::load::produce::Produce;

const TOPIC: &str = "history";
const MAX_READERS: usize = 200;
/// The most batches, of about 1 MiB each, in one fetch and in one segment.
const MAX_BATCHES: i64 = 55;
const SEGMENTS: i64 = 3;
const WINDOW_BYTES: usize = 64 << 10;
/// The position in a batch header at which the leader epoch ends. The broker sets that field and the base offset before it.
const ASSIGNED_BYTES: usize = 16;
const TIMEOUT: Duration = Duration::from_secs(600);

/// The results of the demo's reads from tiered storage.
#[derive(Clone, Debug, Default)]
pub(super) struct RemoteOutcome {
    pub(super) fetch_bytes: u64,
    /// The readers' results. All fetches of one reader count as one request.
    pub(super) readers: Outcome,
    pub(super) verified_bytes: u64,
    pub(super) took: Duration,
}

/// The demo's reads from tiered storage, which use a topic filled with copies of one batch.
pub(super) struct RemoteReads {
    address: SocketAddr,
    pub(super) readers: usize,
    /// The number of batches that each reader reads.
    pub(super) batches: i64,
    batch: Vec<u8>,
    tally: Tally,
    verified_bytes: AtomicU64,
}

impl RemoteReads {
    /// Produces records to the demo's tiered topic, and waits until its closed segments have moved from the log directory
    /// `data` to the remote store.
    pub(super) async fn prepare(address: SocketAddr, plan: Plan, data: &Path) -> Result<Arc<Self>, String> {
        let batches = i64::from(plan.batches).min(MAX_BATCHES);
        let batch = write(address, batches).await.map_err(|error| error.to_string())?;
        let last_closed = data.join(format!("{TOPIC}-0/{:020}.log", (SEGMENTS - 1) * batches));
        let deadline = Instant::now() + TIMEOUT;
        while last_closed.exists() {
            if Instant::now() > deadline {
                return Err(format!("{} was not moved to the remote store", last_closed.display()));
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        let readers = (plan.floods * 5 / 2).min(MAX_READERS);
        let (tally, verified_bytes) = Default::default();
        Ok(Arc::new(RemoteReads { address, readers, batches, batch, tally, verified_bytes }))
    }

    /// Runs all of the demo's readers of tiered storage concurrently.
    pub(super) async fn run(self: &Arc<Self>) -> RemoteOutcome {
        let began = Instant::now();
        let readers: JoinSet<()> =
            (0..self.readers).map(|number| Arc::clone(self).run_one(number as i64)).collect();
        let _ = tokio::time::timeout(TIMEOUT, readers.join_all()).await;
        RemoteOutcome {
            fetch_bytes: (self.batches as u64) << 20,
            readers: self.tally.outcome(),
            verified_bytes: self.verified_bytes.load(Relaxed),
            took: began.elapsed(),
        }
    }

    async fn run_one(self: Arc<Self>, number: i64) {
        let began = Instant::now();
        self.tally.sending();
        match self.read(number % ((SEGMENTS - 1) * self.batches)).await {
            Ok(()) => self.tally.completed([began.elapsed()]),
            Err(error) => self.tally.failed(&error),
        }
    }

    /// Compares the responses with the batch as they arrive: held whole, they would take 11 GiB.
    async fn read(&self, first: i64) -> Result<(), LoadError> {
        let mut client = Client::connect(self.address, "remote-reader").await?;
        let (mut offset, mut window) = (first, vec![0; WINDOW_BYTES]);
        while offset < first + self.batches {
            let mut records = fetch_stream(&mut client, TOPIC, offset, (self.batches as i32) << 20).await?;
            while records.left_bytes() >= self.batch.len() {
                records.read_exact(&mut window[..ASSIGNED_BYTES]).await?;
                let mut is_same = window[..8] == offset.to_be_bytes() && window[8..12] == self.batch[8..12];
                for expected in self.batch[ASSIGNED_BYTES..].chunks(WINDOW_BYTES) {
                    records.read_exact(&mut window[..expected.len()]).await?;
                    is_same &= window.starts_with(expected);
                }
                if !is_same {
                    return Err(std::io::Error::other(format!("the batch at offset {offset} differs")).into());
                }
                self.verified_bytes.fetch_add(self.batch.len() as u64, Relaxed);
                offset += 1;
            }
            // The last batch may be truncated.
            records.finish().await?;
        }
        Ok(())
    }
}

/// Produces one batch repeatedly to fill the topic's segments and start a new one, and returns that batch.
async fn write(address: SocketAddr, batches: i64) -> Result<Vec<u8>, LoadError> {
    let segment_bytes = (batches << 20).to_string();
    let configs = [
        ("remote.storage.enable", "true"),
        ("segment.bytes", &segment_bytes),
        ("local.retention.bytes", "1"),
        ("retention.bytes", "-1"),
    ];
    let mut client = Client::connect(address, "weir-demo").await?;
    client.create_topic(TOPIC, 1, &configs).await?;
    // Fill the record with a pattern whose period is a prime, so that bytes read from the wrong position are detected.
    let value = (0..251).collect::<Vec<u8>>().repeat(((1 << 20) - 1024) / 251);
    let mut builder = BatchBuilder::new(Codec::None);
    builder.append(now_ms(), None, Some(&value), &[])?;
    let batch = builder.build()?;
    for _ in 0..=SEGMENTS * batches {
        Produce { topic: TOPIC, partitions: 1, acks: -1, batch: &batch }
            .send_within(&mut client, TIMEOUT)
            .await?;
    }
    Ok(batch)
}

//! The demo's second load test. Each connection sends one batch that is larger than the broker's memory budget, and all
//! batches are read back after the broker is killed with `kill -9`.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::task::JoinSet;
use weir_protocol::records::{BatchBuilder, Codec};

use super::attack::{Plan, now_ms};
use super::tally::{Outcome, Tally};
use crate::load::LoadError;
use crate::load::client::Client;
use crate::load::fetch::fetch_bytes;
use crate::load::produce::Produce;

const TOPIC: &str = "large-batches";
const MAX_CONNECTIONS: usize = 80;
/// Space left for headers, so that the request for a batch of 100 MiB fits `socket.request.max.bytes`.
const HEADERS_BYTES: usize = 1024;
/// The length of the batch header's prefix that ends with the leader epoch. The broker sets that and the base
/// offset.
const ASSIGNED_BYTES: usize = 16;
const TIMEOUT: Duration = Duration::from_secs(600);

/// The results of the demo's test with large batches.
#[derive(Clone, Debug, Default)]
pub(super) struct LargeOutcome {
    pub(super) connections: usize,
    pub(super) batch_bytes: u64,
    pub(super) requests: Outcome,
    /// Batches that were read back byte for byte after the restart.
    pub(super) identical: u64,
}

/// The demo's load of large batches, in which every connection sends the same batch to the same partition.
pub(super) struct LargeBatches {
    address: SocketAddr,
    pub(super) connections: usize,
    batch: Vec<u8>,
    requests: Tally,
}

impl LargeBatches {
    /// Creates the topic, and one batch as large as a huge request of the demo's first load. The batches take at most a
    /// third of `free_disk_bytes`, because the broker's spool files and the first load need disk space too.
    pub(super) async fn prepare(
        address: SocketAddr,
        plan: Plan,
        free_disk_bytes: u64,
    ) -> Result<Arc<Self>, LoadError> {
        let configs =
            [("max.message.bytes", "104857600"), ("segment.bytes", "1073741824"), ("retention.bytes", "-1")];
        Client::connect(address, "weir-demo").await?.create_topic(TOPIC, 1, &configs).await?;
        // Fill the record with a pattern whose period is a prime, so that bytes stored at the wrong position are detected.
        let pattern: Vec<u8> = (0..251).collect();
        let value = pattern.repeat((((plan.batches as usize) << 20) - HEADERS_BYTES) / pattern.len());
        let mut builder = BatchBuilder::new(Codec::None);
        builder.append(now_ms(), None, Some(&value), &[])?;
        let batch = builder.build()?;
        let fitting = (free_disk_bytes / 3 / batch.len() as u64) as usize;
        let connections = plan.floods.min(fitting).clamp(1, MAX_CONNECTIONS);
        Ok(Arc::new(LargeBatches { address, connections, batch, requests: Tally::default() }))
    }

    /// Sends all batches at once and waits for their responses.
    pub(super) async fn send(self: &Arc<Self>) {
        let senders: JoinSet<()> = (0..self.connections).map(|_| Arc::clone(self).send_one()).collect();
        senders.join_all().await;
    }

    async fn send_one(self: Arc<Self>) {
        let began = Instant::now();
        self.requests.sending();
        let request = Produce { topic: TOPIC, partitions: 1, acks: -1, batch: &self.batch };
        let sent = async {
            request.send_within(&mut Client::connect(self.address, "large-batch").await?, TIMEOUT).await
        };
        match sent.await {
            Ok(()) => self.requests.completed([began.elapsed()]),
            Err(error) => self.requests.failed(&error),
        }
    }

    /// Compares every acknowledged batch with what the broker returns.
    pub(super) async fn read_back(&self) -> LargeOutcome {
        let mut identical = 0;
        let compared = async {
            let mut client = Client::connect_for_batches(self.address, "weir-demo", self.batch.len()).await?;
            for offset in 0..self.requests.outcome().completed {
                let stored = fetch_bytes(&mut client, TOPIC, 0, offset as i64).await?;
                identical += u64::from(
                    stored.get(ASSIGNED_BYTES..self.batch.len()) == self.batch.get(ASSIGNED_BYTES..),
                );
            }
            Ok(())
        };
        if let Err(error) = compared.await {
            self.requests.failed(&error);
        }
        LargeOutcome {
            connections: self.connections,
            batch_bytes: self.batch.len() as u64,
            requests: self.requests.outcome(),
            identical,
        }
    }
}

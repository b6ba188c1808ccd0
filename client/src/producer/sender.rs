//! The producer's background task: it encodes ready batches, passes them to each broker's connection task and refreshes
//! metadata.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until, timeout_at};
use weir_protocol::records::{BatchError, InPlaceCompressor};

use super::accumulator::Request;
use super::{Shared, link};
use crate::{Codec, Error};

/// How often unused memory, topics and connections are released.
const MAINTENANCE_INTERVAL: Duration = Duration::from_secs(1);

/// Runs the producer's sender task until the producer has ended and has no batch left.
pub(super) fn run(shared: Arc<Shared>) -> impl Future<Output = ()> {
    let sender = Sender {
        shared,
        links: HashMap::new(),
        tasks: JoinSet::new(),
        compressor: None,
        has_compressed: false,
    };
    async move {
        let shared = sender.shared.clone();
        tokio::select! {
            biased;
            () = sender.send_batches() => {}
            () = refresh_metadata(&shared) => {}
            () = shared.serve_batches() => {}
        }
    }
}

struct Sender {
    shared: Arc<Shared>,
    /// The channel to each broker's connection task, by broker id, with the time of its last request.
    links: HashMap<i32, (UnboundedSender<Request>, Instant)>,
    tasks: JoinSet<()>,
    compressor: Option<InPlaceCompressor>,
    has_compressed: bool,
}

impl Sender {
    async fn send_batches(mut self) {
        let shared = self.shared.clone();
        let mut maintain_at = Instant::now() + MAINTENANCE_INTERVAL;
        let mut timer = std::pin::pin!(sleep_until(maintain_at));
        loop {
            let now = Instant::now();
            if maintain_at <= now {
                maintain_at = now + MAINTENANCE_INTERVAL;
                self.maintain(now);
            }
            let (requests, wake_at) = {
                let mut state = shared.state.lock();
                let drained = state.drain(now);
                if state.end.is_some() && state.is_empty() {
                    return;
                }
                drained
            };
            if !requests.is_empty() {
                for request in requests {
                    match self.seal(request).await {
                        Ok(request) => self.forward(request, now),
                        Err(error) => return drop(shared.state.lock().fail_producer(error)),
                    }
                }
                if shared.settings.config.compression == Codec::None {
                    tokio::task::coop::consume_budget().await;
                } else {
                    tokio::task::yield_now().await;
                }
                continue;
            }
            let wake_at = wake_at.map_or(maintain_at, |at| at.min(maintain_at));
            if wake_at != timer.deadline() {
                timer.as_mut().reset(wake_at);
            }
            tokio::select! {
                biased;
                () = shared.signals.sender.notified() => {}
                () = &mut timer => {}
                Some(Err(_)) = self.tasks.join_next() => return,
            }
        }
    }

    async fn seal(&mut self, mut request: Request) -> Result<Request, Error> {
        let settings = &self.shared.settings;
        let (config, codec) = (&settings.config, settings.config.compression);
        request.batches.sort_unstable_by_key(|(key, _)| *key);
        let unsealed = request.batches.iter().filter(|(_, batch)| !batch.payload.is_sealed(batch.records));
        let work_bytes: usize = unsealed.map(|(_, batch)| batch.payload.size_bytes()).sum();
        // Compression that would take more than a few milliseconds runs off the application's async threads.
        let inline_bytes = match codec {
            Codec::None => usize::MAX,
            Codec::Snappy => 2 << 20,
            Codec::Lz4 if config.lz4_level == 9 => 2 << 20,
            Codec::Zstd if config.zstd_level <= 3 => 1 << 20,
            _ => 16 << 10,
        };
        let mut compressor = self.compressor.take().unwrap_or_else(|| {
            self.shared.memory.set_compressor_bytes(settings.compressor_bytes);
            config.compressor()
        });
        let work = move || {
            for (_, batch) in &mut request.batches {
                batch.payload.seal(batch.records, codec, &mut compressor)?;
            }
            Ok::<_, BatchError>((request, compressor))
        };
        let result = if work_bytes <= inline_bytes {
            work()
        } else {
            tokio::task::spawn_blocking(work).await.map_err(|_| Error::Closed)?
        };
        let (request, compressor) = result.map_err(|error| Error::Usage(error.to_string()))?;
        (self.compressor, self.has_compressed) = (Some(compressor), true);
        Ok(request)
    }

    fn forward(&mut self, request: Request, now: Instant) {
        let (link, used_at) = self.links.entry(request.broker).or_insert_with(|| {
            let (link, requests) = unbounded_channel();
            self.tasks.spawn(link::run(self.shared.clone(), request.broker, requests));
            (link, now)
        });
        *used_at = now;
        // A send error is ignored: a broker's connection task ends early only by a panic, which ends this task too.
        let _ = link.send(request);
    }

    fn maintain(&mut self, now: Instant) {
        let Shared { settings, memory, cluster, state, .. } = &*self.shared;
        memory.trim();
        if !std::mem::take(&mut self.has_compressed) {
            self.compressor = None;
            memory.set_compressor_bytes(0);
        }
        let mut state = state.lock();
        if state.expire_unused(now) {
            cluster.retain_topics(|name| state.topics.contains(name));
        }
        let max_idle = settings.config.metadata_max_idle;
        self.links.retain(|broker, (_, used_at)| now < *used_at + max_idle || state.is_busy(*broker));
    }
}

/// Fails the remaining records, so that no delivery waits forever, even if the runtime shuts down.
impl Drop for Sender {
    fn drop(&mut self) {
        self.compressor = None;
        self.shared.memory.set_compressor_bytes(0);
        self.shared.shut_down();
    }
}

async fn refresh_metadata(shared: &Shared) {
    let config = &shared.settings.config;
    let mut backoff = shared.settings.backoff.clone();
    let mut outdated_at = Instant::now() + config.client.metadata_max_age;
    loop {
        let _ = timeout_at(outdated_at, shared.signals.refresher.notified()).await;
        if outdated_at <= Instant::now() {
            outdated_at = Instant::now() + config.client.metadata_max_age.max(Duration::from_millis(100));
            shared.state.lock().mark_all_stale();
        }
        let (is_first_lookup, names) = {
            let mut state = shared.state.lock();
            let is_first_lookup =
                state.topics.iter_mut().all(|topic| !topic.is_stale || topic.refreshes == 0);
            (is_first_lookup, state.take_stale())
        };
        if names.is_empty() {
            continue;
        }
        if !is_first_lookup {
            shared.cluster.doubt_metadata();
        }
        let metadata = shared.cluster.refresh(&names, config.allow_auto_create_topics).await;
        match &metadata {
            Ok(_) => backoff.reset(),
            Err(error) => tracing::debug!(%error, "cannot refresh the metadata"),
        }
        let are_new = {
            let mut state = shared.state.lock();
            if !names.iter().all(|name| state.topics.contains(name)) {
                shared.cluster.retain_topics(|name| state.topics.contains(name));
            }
            state.update(&names, metadata.as_deref())
        };
        if !are_new {
            backoff.wait().await;
        }
    }
}

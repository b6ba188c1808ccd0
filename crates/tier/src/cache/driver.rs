//! The cache's three parts (lanes) behind one lock, and the driver task that runs their downloads on the remote store's
//! threads.

use std::io;
use std::path::Path;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::Notify;
use weir_protocol::records::HEADER_SIZE_BYTES;
use weir_storage::{FileHandle, FileRange};

use super::config::{BLOCK_BYTES, CacheConfig};
use super::lane::{Download, Lane, Outcome, ReadRequest};
use super::{CacheStats, Lookup, Object};
use crate::store::{CacheFile, ErrorKind, Store, StoreError, StoreKind};

/// The cache's three parts (lanes), in the order in which they get download slots.
const HEADERS: usize = 0;
const OBJECTS: usize = 1;
const RECORDS: usize = 2;

/// The polling interval while a reader lacks space, since nothing signals when a response releases its files.
const BLOCKED_TICK: Duration = Duration::from_millis(5);
const BUSY_TICK: Duration = Duration::from_millis(100);
const IDLE_TICK: Duration = Duration::from_secs(1);
/// After this long the pages of a `file://` object may have left the page cache, and are read again.
const WARM_FOR: Duration = Duration::from_secs(30);
const IDLE_RATIO_WINDOW: Duration = Duration::from_secs(30);

pub(super) struct Shared {
    pub(super) store: Store,
    dir: Arc<Path>,
    capacity_bytes: u64,
    state: Mutex<State>,
    /// Wakes the task that runs the cache's downloads, because it may have work to do.
    wakeup: Arc<Notify>,
}

struct State {
    lanes: [Lane; 3],
    active_downloads: usize,
    downloaded_bytes: u64,
    failed_downloads: u64,
    /// A moving average of `active_downloads`, and when it was last updated.
    average_active: (f64, Instant),
}

impl Shared {
    pub(super) fn open(store: Store, config: &CacheConfig) -> io::Result<Arc<Shared>> {
        if store.kind() != StoreKind::File {
            CacheFile::create_in(&config.dir).map_err(|error| {
                io::Error::new(
                    error.kind(),
                    format!("cannot use {} for the remote log cache: {error}", config.dir.display()),
                )
            })?;
        }
        let mut shapes = config.shapes();
        if store.kind() == StoreKind::Plugin {
            // One download slot is left for the readers that wait for their bytes.
            shapes[RECORDS].max_continued = store.download_slots() - 1;
        }
        let shared = Arc::new(Shared {
            store,
            dir: config.dir.as_path().into(),
            capacity_bytes: config.capacity_bytes.max(CacheConfig::MIN_CAPACITY_BYTES),
            state: Mutex::new(State {
                lanes: shapes.map(Lane::new),
                active_downloads: 0,
                downloaded_bytes: 0,
                failed_downloads: 0,
                average_active: (0.0, Instant::now()),
            }),
            wakeup: Arc::default(),
        });
        shared.store.threads().spawn(drive(Arc::downgrade(&shared), Arc::clone(&shared.wakeup)));
        Ok(shared)
    }

    pub(super) fn whole(&self, key: &str) -> Lookup<FileRange> {
        let want_end = u64::from(u32::MAX);
        let request = ReadRequest {
            key: key.into(),
            owner: 0,
            size_bytes: None,
            need: 0..1,
            want_end,
            is_sequential: false,
        };
        then(self.request(OBJECTS, &request), |mut ranges| Ok(ranges.remove(0)))
    }

    pub(super) fn peek(&self, object: Object<'_>, position: u64, buffer: &mut [u8]) -> Lookup<()> {
        let request = match read_request(object, position, buffer.len() as u64, 0) {
            _ if buffer.is_empty() => return Lookup::Ready(()),
            Ok(request) => request,
            Err(error) => return Lookup::Failed(error),
        };
        // Readers that need batch headers from the same blocks of a remote segment share one reservation of cache space.
        let request =
            ReadRequest { owner: position / BLOCK_BYTES + (request.need.end - 1) / BLOCK_BYTES, ..request };
        let in_chunks = self.state.lock().lanes[RECORDS].cached(
            &request.key,
            &request.need,
            request.need.end,
            Instant::now(),
        );
        then(in_chunks.map_or_else(|| self.request(HEADERS, &request), Lookup::Ready), |ranges| {
            let failed = |why: String| self.store.error(ErrorKind::Local, object.key, why);
            let mut filled = 0;
            for range in ranges {
                filled +=
                    range.read_at(&mut buffer[filled..], 0).map_err(|error| failed(error.to_string()))?;
            }
            if filled == buffer.len() {
                Ok(())
            } else {
                Err(failed("its cached file is too short".to_string()))
            }
        })
    }

    pub(super) fn read(
        &self,
        reader: u64,
        object: Object<'_>,
        position: u64,
        need_bytes: u64,
        want_bytes: u64,
    ) -> Lookup<Vec<FileRange>> {
        match read_request(object, position, need_bytes.max(1), want_bytes) {
            Ok(request) => {
                self.request(RECORDS, &ReadRequest { owner: reader, is_sequential: true, ..request })
            }
            Err(error) => Lookup::Failed(error),
        }
    }

    pub(super) fn expect_batch(
        &self,
        reader: u64,
        object: Object<'_>,
        position: u64,
        batch_bytes: u64,
        want_bytes: u64,
    ) -> Lookup<()> {
        let header_bytes = HEADER_SIZE_BYTES as u64;
        let need_bytes = batch_bytes.max(header_bytes).min(object.size_bytes.saturating_sub(position));
        let request = match read_request(object, position, need_bytes, want_bytes) {
            _ if need_bytes == 0 => return Lookup::Ready(()),
            Ok(request) => ReadRequest { owner: reader, is_sequential: true, ..request },
            Err(error) => return Lookup::Failed(error),
        };
        let lookup = self.state.lock().lanes[RECORDS].request_start(&request, header_bytes, Instant::now());
        if matches!(lookup, Lookup::Pending(_)) {
            self.wakeup.notify_one();
        }
        lookup
    }

    pub(super) fn prefetch(&self, reader: u64, object: Object<'_>, want_bytes: u64) {
        if let Ok(request) = read_request(object, 0, 1, want_bytes) {
            let request = ReadRequest { owner: reader, is_sequential: true, ..request };
            self.state.lock().lanes[RECORDS].prefetch(&request, Instant::now());
            self.wakeup.notify_one();
        }
    }

    fn request(&self, lane: usize, request: &ReadRequest) -> Lookup<Vec<FileRange>> {
        let lookup = self.state.lock().lanes[lane].request(request, Instant::now());
        if request.is_sequential || matches!(lookup, Lookup::Pending(_)) {
            self.wakeup.notify_one();
        }
        lookup
    }

    pub(super) fn invalidate(&self, prefix: &str) {
        self.state.lock().lanes.iter_mut().for_each(|lane| lane.invalidate(prefix));
        self.wakeup.notify_one();
    }

    pub(super) fn is_contended(&self) -> bool {
        self.state.lock().lanes[RECORDS].is_blocked
    }

    pub(super) fn stats(&self) -> CacheStats {
        let (state, download_slots) = (self.state.lock(), self.store.download_slots());
        let lanes = || state.lanes.iter();
        CacheStats {
            hits: state.lanes[RECORDS].hits,
            misses: state.lanes[RECORDS].misses,
            downloaded_bytes: state.downloaded_bytes,
            failed_downloads: state.failed_downloads,
            evictions: lanes().map(|lane| lane.evictions).sum(),
            used_bytes: lanes().map(|lane| lane.used_bytes).sum(),
            capacity_bytes: self.capacity_bytes,
            entries: lanes().map(Lane::entry_count).sum(),
            waiting_reads: lanes().map(Lane::waiting_reads).sum(),
            active_downloads: state.active_downloads,
            download_slots,
            idle_ratio: (1.0 - state.average_active.0 / download_slots as f64).clamp(0.0, 1.0),
        }
    }

    /// Runs one round of the cache's evictions and downloads. Returns how soon the next round is due.
    fn step(self: &Arc<Self>) -> Duration {
        let (slots, is_direct) = (self.store.download_slots(), self.store.kind() == StoreKind::File);
        let (mut files_to_close, mut downloads) = (Vec::new(), Vec::new());
        let mut guard = self.state.lock();
        let (state, now) = (&mut *guard, Instant::now());
        state.update_average(now);
        for (index, lane) in state.lanes.iter_mut().enumerate() {
            if let Some(cutoff) = now.checked_sub(WARM_FOR).filter(|_| is_direct) {
                lane.evict_idle(cutoff);
            }
            // Evict cached indexes and batch headers only when their space is needed, because a reader needs them again at
            // its next attempt.
            lane.schedule(if index == RECORDS { usize::MAX } else { slots }, now);
            files_to_close.append(&mut lane.files_to_close);
            // Read-ahead leaves one download slot free for a reader that waits for its bytes.
            while state.active_downloads < slots
                && let Some(download) = lane.start_download(state.active_downloads + 1 < slots)
            {
                state.active_downloads += 1;
                downloads.push((index, download));
            }
        }
        let tick = match &state.lanes {
            lanes if lanes.iter().any(|lane| lane.is_blocked) => BLOCKED_TICK,
            lanes if lanes.iter().any(Lane::has_claims) => BUSY_TICK,
            _ => IDLE_TICK,
        };
        drop(guard);
        // Close evicted files before starting downloads, to free their disk space. A `file://` store's files are closed on
        // another thread, because that may hang on a mount.
        if is_direct && !files_to_close.is_empty() {
            tokio::task::spawn_blocking(move || drop(files_to_close));
        } else {
            drop(files_to_close);
        }
        for (lane, download) in downloads {
            tokio::spawn(Arc::clone(self).download(lane, download));
        }
        tick
    }

    async fn download(self: Arc<Self>, lane: usize, download: Download) {
        let outcome = self.load(&download).await.unwrap_or_else(Outcome::Failed);
        let (mut state, now) = (self.state.lock(), Instant::now());
        state.update_average(now);
        state.active_downloads -= 1;
        match &outcome {
            Outcome::Loaded(..) => state.downloaded_bytes += download.range.end - download.range.start,
            Outcome::Failed(error) => {
                state.failed_downloads += 1;
                if error.kind() == ErrorKind::Local {
                    state.lanes[RECORDS].shrink_after_full_disk(now);
                }
            }
            Outcome::Size(_) => {}
        }
        state.lanes[lane].finish(&download, outcome, now);
        drop(state);
        self.wakeup.notify_one();
    }

    async fn load(&self, download: &Download) -> Result<Outcome, StoreError> {
        let key = &*download.key;
        let Some(size_bytes) = download.size_bytes else {
            return match self.store.size(key).await? {
                size if size < u64::from(u32::MAX) => Ok(Outcome::Size(size)),
                size => Err(self.store.error(
                    ErrorKind::Corrupt,
                    key,
                    format!("it has {size} bytes; the limit is 4 GiB"),
                )),
            };
        };
        let fetched =
            self.store.fetch(key, download.range.clone(), size_bytes, Arc::clone(&self.dir)).await?;
        Ok(Outcome::Loaded(Arc::new(FileHandle::adopt(fetched.file, key.into())), fetched.position))
    }
}

impl State {
    fn update_average(&mut self, now: Instant) {
        let (average, at) = self.average_active;
        let kept = (-now.saturating_duration_since(at).div_duration_f64(IDLE_RATIO_WINDOW)).exp();
        self.average_active = (average * kept + self.active_downloads as f64 * (1.0 - kept), now);
    }
}

async fn drive(shared: Weak<Shared>, wakeup: Arc<Notify>) {
    while let Some(tick) = shared.upgrade().map(|shared| shared.step()) {
        let _ = tokio::time::timeout(tick, wakeup.notified()).await;
        // Yield so that downloads and timers can run, however often readers wake this task.
        tokio::task::yield_now().await;
    }
}

fn read_request(
    object: Object<'_>,
    position: u64,
    need_bytes: u64,
    want_bytes: u64,
) -> Result<ReadRequest, StoreError> {
    let Object { key, size_bytes } = object;
    let Some(need_end) = position.checked_add(need_bytes).filter(|end| *end <= size_bytes) else {
        let why = format!("{need_bytes} bytes are needed at position {position}, but it has {size_bytes}");
        return Err(StoreError::new(ErrorKind::Corrupt, key, why));
    };
    let want_end = position.saturating_add(want_bytes).clamp(need_end, size_bytes);
    let need = position..need_end;
    Ok(ReadRequest {
        key: key.into(),
        owner: 0,
        size_bytes: Some(size_bytes),
        need,
        want_end,
        is_sequential: false,
    })
}

fn then<T, U>(lookup: Lookup<T>, convert: impl FnOnce(T) -> Result<U, StoreError>) -> Lookup<U> {
    match lookup {
        Lookup::Ready(value) => convert(value).map_or_else(Lookup::Failed, Lookup::Ready),
        Lookup::Pending(wait) => Lookup::Pending(wait),
        Lookup::Failed(error) => Lookup::Failed(error),
    }
}

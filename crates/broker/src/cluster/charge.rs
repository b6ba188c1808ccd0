//! Leases the memory for partitions and for the metadata image from the shared memory pool.

use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use weir_budget::{Budget, BudgetError, Holder, Lease};
use weir_metadata::controller::MetadataMemory;
use weir_metadata::image::MetadataImage;
use weir_protocol::wire::Uuid;

use crate::plan::PARTITION_BYTES;

/// The memory leases for partitions and for the metadata image. They grow while the controller decides a command, and are
/// resized to the actual need afterwards.
#[derive(Debug)]
pub(crate) struct MetadataCharge {
    leases: Mutex<[Lease; 2]>,
    /// The bytes leased beyond the metadata image's size, so that retention configs can still be changed when memory is
    /// full.
    spare_bytes: u64,
}

impl MetadataCharge {
    pub(crate) fn new(partitions: &Budget, image: &Budget) -> Self {
        let leases = [partitions, image].map(|budget| budget.empty_lease(Holder::new("metadata", 0)));
        MetadataCharge { leases: Mutex::new(leases), spare_bytes: 0 }
    }

    /// Makes the metadata's memory charge include spare memory for the configs of about a hundred topics, so that their
    /// retention can be lowered when the budget is full.
    pub(crate) fn with_spare(self) -> Self {
        Self { spare_bytes: 32 * 1024, ..self }
    }

    /// Resizes the memory leases for partitions and metadata to what the metadata `image` needs. Returns false if that
    /// memory is not available.
    pub(crate) fn settle(&self, image: &MetadataImage) -> bool {
        let [of_partitions, of_image] = &mut *self.leases.lock().unwrap_or_else(PoisonError::into_inner);
        let bytes = image.memory_bytes() as u64;
        of_partitions.try_resize(image.topics().partition_count() as u64 * PARTITION_BYTES).is_ok()
            && (of_image.try_resize(bytes + self.spare_bytes).is_ok() || of_image.try_cover(bytes).is_ok())
    }

    fn cover(&self, partitions: usize, image_bytes: u64) -> bool {
        let [of_partitions, of_image] = &mut *self.leases.lock().unwrap_or_else(PoisonError::into_inner);
        of_partitions.try_cover(partitions as u64 * PARTITION_BYTES).is_ok()
            && of_image.try_cover(image_bytes).is_ok()
    }
}

impl MetadataMemory for MetadataCharge {
    fn reserve(&self, partitions: usize, image_bytes: usize) -> bool {
        self.cover(partitions, image_bytes as u64 + self.spare_bytes)
    }

    fn reserve_for_retention(&self, partitions: usize, image_bytes: usize) -> bool {
        self.cover(partitions, image_bytes as u64)
    }
}

/// The memory for the stacks of the observer's and the heartbeats' threads, their runtimes, and the observer's buffer.
const MEMBER_BYTES: u64 = 256 * 1024;
/// The memory for a topic in the broker's table, with its settings and counters. A topic is in the table even without a local
/// replica.
const TOPIC_BYTES: u64 = 1024;
/// The metadata image's lease exceeds the image by this many bytes, so that it covers the next record before that is
/// applied.
const HEADROOM_BYTES: u64 = 64 * 1024;
const RETRY_EVERY: Duration = Duration::from_millis(5);

/// The leases of a cluster member's image. A member cannot refuse metadata, so it blocks until it has the memory.
pub(crate) struct ImageCharge {
    image: Lease,
    /// A second memory lease for the metadata image. It covers what the main lease cannot while clients' state has used up
    /// the memory allowed for long-lived state.
    overflow: Lease,
    /// The memory lease for the parts of older metadata images that the newest image no longer shares.
    copies: Lease,
    buffers: Lease,
    /// A callback that is told how long memory has been short, and returns whether to keep waiting.
    keeps_waiting: Box<dyn Fn(Duration) -> bool + Send>,
}

impl ImageCharge {
    pub(crate) fn new(
        image: &Budget,
        transient: &Budget,
        keeps_waiting: impl Fn(Duration) -> bool + Send + 'static,
    ) -> Self {
        let [image, overflow, copies, buffers] = [image, transient, transient, transient]
            .map(|budget| budget.empty_lease(Holder::new("metadata", 0)));
        Self { image, overflow, copies, buffers, keeps_waiting: Box::new(keeps_waiting) }
    }

    pub(crate) fn cover(&mut self, image: &MetadataImage) -> Result<(), BudgetError> {
        let bytes = Self::bytes_of(image) + HEADROOM_BYTES;
        if self.image.bytes() + self.overflow.bytes() >= bytes {
            return Ok(());
        }
        match self.image.try_cover(bytes + HEADROOM_BYTES) {
            Err(BudgetError::Exhausted { .. }) => {
                cover(&mut self.overflow, bytes + HEADROOM_BYTES - self.image.bytes(), &self.keeps_waiting)
            }
            outcome => outcome,
        }
    }

    /// Leases memory for the copy of a topic's partitions that a change makes. Call it before a topic of `image` changes.
    pub(crate) fn cover_copy_of(&mut self, image: &MetadataImage, topic_id: Uuid) -> Result<(), BudgetError> {
        let (topics, all) = (image.topics(), image.memory_bytes() as u64);
        let partitions = topics.by_id(topic_id).map_or(0, |topic| topic.partitions().len()) as u64;
        let bytes = self.copies.bytes() + all * partitions / topics.partition_count().max(1) as u64;
        cover(&mut self.copies, bytes.min(all), &self.keeps_waiting)
    }

    /// Leases memory for keeping the old metadata `image`. Call it before a snapshot replaces that image.
    pub(crate) fn cover_replaced(&mut self, image: &MetadataImage) -> Result<(), BudgetError> {
        cover(&mut self.copies, image.memory_bytes() as u64, &self.keeps_waiting)
    }

    pub(crate) fn cover_buffers(&mut self, bytes: u64) -> Result<(), BudgetError> {
        cover(&mut self.buffers, bytes, &self.keeps_waiting)
    }

    pub(crate) fn release_buffers(&mut self) {
        self.buffers.shrink_to(0);
    }

    /// Releases the memory leased for older metadata images. Call it when `image` is the only one in use.
    pub(crate) fn settle(&mut self, image: &MetadataImage) {
        self.copies.shrink_to(0);
        let bytes =
            (self.image.bytes() + self.overflow.bytes()).min(Self::bytes_of(image) + 2 * HEADROOM_BYTES);
        if self.image.try_resize(bytes).is_ok() {
            self.overflow.shrink_to(0);
        }
    }

    fn bytes_of(image: &MetadataImage) -> u64 {
        MEMBER_BYTES + image.memory_bytes() as u64 + image.topics().len() as u64 * TOPIC_BYTES
    }
}

fn cover(lease: &mut Lease, bytes: u64, keeps_waiting: &dyn Fn(Duration) -> bool) -> Result<(), BudgetError> {
    let mut short_since = None;
    loop {
        match lease.try_cover(bytes) {
            Err(BudgetError::Exhausted { .. })
                if keeps_waiting(short_since.get_or_insert_with(Instant::now).elapsed()) =>
            {
                std::thread::sleep(RETRY_EVERY);
            }
            outcome => return outcome,
        }
    }
}

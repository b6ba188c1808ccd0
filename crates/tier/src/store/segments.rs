//! Copies segments to the remote store and deletes them there. A built-in store handles each object separately; a plug-in
//! handles a whole segment in one call.

use std::path::Path;
use std::sync::Arc;

use weir_jvm::Supervisor;
use weir_storage::SealedSegment;

use super::attempt::{Attempt, Class};
use super::error::Failure;
use super::plugin::Plugin;
use super::{Access, ErrorKind, Source, Store, StoreError, UploadSlot};
use crate::layout::{self, Named, Part};
use crate::metadata::{Described, PartitionId};

impl Store {
    pub(super) fn plugin(&self) -> Option<&Arc<Plugin>> {
        match &self.0.access {
            Access::Keys(_) => None,
            Access::Plugin(plugin) => Some(plugin),
        }
    }

    /// The supervisor of the child process that hosts the storage plug-in, or `None` if the store is not a plug-in.
    pub fn child(&self) -> Option<&Supervisor> {
        self.plugin().map(|plugin| &plugin.child)
    }

    /// Sets the catalog in which reads through a plug-in look up the segment metadata for an object key. It can be set only
    /// once.
    pub fn set_catalog(&self, catalog: impl Fn(&Named) -> Option<Described> + Send + Sync + 'static) {
        if let Some(plugin) = self.plugin() {
            plugin.catalog.get_or_init(|| Box::new(catalog));
        }
    }

    /// Copies a segment of the partition directory `dir`, and returns its custom metadata. `slot` is as for
    /// [`Store::upload`].
    pub async fn copy_segment(
        &self,
        slot: Option<&UploadSlot>,
        described: &Described,
        sealed: SealedSegment,
        dir: &Path,
    ) -> Result<Option<Box<[u8]>>, StoreError> {
        if let Some(plugin) = self.plugin() {
            return self
                .call(&self.0.uploads, described, |it| plugin.copy(described, &sealed, dir, it))
                .await;
        }
        let key = |part| layout::key(&described.partition, &described.segment, part);
        self.upload(slot, &key(Part::Log), Source::file(Arc::new(sealed.log), 0, sealed.size_bytes)).await?;
        for (part, file) in [
            (Part::OffsetIndex, Some(sealed.offset_index)),
            (Part::TimeIndex, Some(sealed.time_index)),
            (Part::TransactionIndex, sealed.transaction_index),
            (Part::ProducerSnapshot, Some(sealed.producer_snapshot)),
        ] {
            let (Some(file), key) = (file, key(part)) else { continue };
            let length =
                file.metadata().map_err(|error| StoreError::new(ErrorKind::Local, &key, error))?.len();
            self.upload(slot, &key, Source::file(Arc::new(file), 0, length)).await?;
        }
        self.upload(slot, &key(Part::LeaderEpochs), Source::bytes(sealed.leader_epochs.format())).await?;
        Ok(None)
    }

    /// Deletes all objects of a segment. Call [`crate::cache::Cache::invalidate`] too.
    pub async fn delete_segment(&self, described: &Described) -> Result<(), StoreError> {
        if let Some(plugin) = self.plugin() {
            return self.call(&self.0.deletes, described, |attempt| plugin.delete(described, attempt)).await;
        }
        for part in Part::ALL {
            self.delete(&layout::key(&described.partition, &described.segment, part)).await?;
        }
        Ok(())
    }

    /// Deletes a partition's remaining objects from the remote store after its last segment is gone. It does nothing for a
    /// plug-in, which has no such call.
    pub async fn delete_partition(&self, partition: &PartitionId) -> Result<(), StoreError> {
        match self.plugin() {
            Some(_) => Ok(()),
            None => self.delete_prefix(&layout::partition_prefix(partition)).await,
        }
    }

    /// Calls the storage plug-in within the concurrency limit of the request class `class`.
    async fn call<T, F: Future<Output = Result<T, Failure>>>(
        &self,
        class: &Class,
        described: &Described,
        call: impl FnOnce(Attempt) -> F,
    ) -> Result<T, StoreError> {
        let outcome = async { call(class.begin(&self.0.budget, self.0.config.timeout).await?).await }.await;
        let key = layout::key(&described.partition, &described.segment, Part::Log);
        outcome.map_err(|failure| self.error(failure.kind, &key, failure.detail))
    }
}

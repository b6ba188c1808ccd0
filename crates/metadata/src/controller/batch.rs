//! Collects the records of one command, within its limits on count, bytes, partitions and memory.

use std::cell::RefCell;

use super::{ApiError, Controller, ControllerResult, LimitReached, MetadataMemory};
use crate::image::MetadataImage;
use crate::properties::{BrokerConfig, keys};
use crate::record_frame::{MetadataRecord, VersionedRecord};

/// The maximum number of records that one request may generate, as in Kafka.
pub const MAX_RECORDS_PER_USER_OP: usize = 10_000;

/// The maximum bytes of records in one batch: Kafka's 8 MiB less 64 KiB and the framing of 10,000 records.
const MAX_BATCH_BYTES: usize = (8 << 20) - (64 << 10) - MAX_RECORDS_PER_USER_OP * 32;

/// Collects the metadata records for the items of a request that the controller has accepted.
pub(super) struct Batch<'a> {
    config: &'a BrokerConfig,
    memory: Option<&'a dyn MetadataMemory>,
    level: i16,
    working: MetadataImage,
    records: Vec<VersionedRecord>,
    bytes: usize,
    limits: RefCell<Vec<LimitReached>>,
}

impl<'a> Batch<'a> {
    pub(super) fn new(&Controller { image, config, memory, .. }: &Controller<'a>) -> Self {
        let level = image.features().metadata_version();
        Self {
            config,
            memory,
            level,
            working: image.clone(),
            records: Vec::new(),
            bytes: 0,
            limits: RefCell::default(),
        }
    }

    /// The metadata image with the records of all request items accepted so far applied.
    pub(super) fn image(&self) -> &MetadataImage {
        &self.working
    }

    /// Refuses a request item early if `partitions` more partitions, with a record for each, would exceed a limit.
    pub(super) fn check_partitions(&self, partitions: usize) -> Result<(), ApiError> {
        let limit = usize::try_from(self.config.get(keys::MAX_PARTITIONS)).unwrap_or(0);
        let used = self.working.topics().partition_count();
        if partitions > limit.saturating_sub(used) {
            return Err(self.limit(keys::MAX_PARTITIONS.name, format!(
                "Unable to create {partitions} partition(s): this broker has {used} of at most max.partitions={limit}."
            )));
        }
        self.check_count(partitions)?;
        self.reserve(used + partitions, self.working.memory_bytes())
    }

    fn reserve(&self, partitions: usize, image_bytes: usize) -> Result<(), ApiError> {
        if self.memory.is_none_or(|memory| memory.reserve(partitions, image_bytes)) {
            return Ok(());
        }
        let message = format!(
            "Unable to hold {partitions} partitions and {image_bytes} bytes of metadata: raise memory.budget.bytes."
        );
        Err(self.limit(keys::MEMORY_BUDGET_BYTES.name, message))
    }

    fn check_count(&self, more: usize) -> Result<(), ApiError> {
        if self.records.len().saturating_add(more) > MAX_RECORDS_PER_USER_OP {
            return Err(ApiError::policy_violation(format!(
                "Unable to perform excessively large batch operation: more than {MAX_RECORDS_PER_USER_OP} records."
            )));
        }
        Ok(())
    }

    /// Adds all records of one request item to the batch, or adds none and returns the limit that they exceed.
    pub(super) fn accept(&mut self, records: Vec<MetadataRecord>) -> Result<(), ApiError> {
        self.check_count(records.len())?;
        let is_exempt = records.iter().all(|record| self.sets_budget(record));
        let is_retention = records.iter().all(sets_retention);
        let mut image = self.working.clone();
        let mut bytes = self.bytes;
        let mut versioned = Vec::with_capacity(records.len());
        for record in records {
            let offset = image.last_offset().saturating_add(1);
            let record = record.at_level(self.level);
            let mut counter = weir_protocol::wire::Counter(0);
            record.encode(&mut counter).map_err(internal)?;
            bytes = bytes.saturating_add(counter.0);
            image.apply(&record.record, offset).map_err(internal)?;
            versioned.push(record);
        }
        if bytes > MAX_BATCH_BYTES {
            return Err(ApiError::policy_violation(format!(
                "Unable to perform excessively large batch operation: {bytes} bytes of records, at most {MAX_BATCH_BYTES}."
            )));
        }
        let limit = usize::try_from(self.config.get(keys::MAX_METADATA_BYTES)).unwrap_or(usize::MAX);
        let (before, after) = (self.working.memory_bytes(), image.memory_bytes());
        // A change that shrinks the metadata is accepted even above the limit.
        let is_capped = self.config.written().get(keys::MAX_METADATA_BYTES.name).is_some();
        if after > before && after > limit && (is_capped || !is_exempt) {
            return Err(self.limit(
                keys::MAX_METADATA_BYTES.name,
                format!("Unable to hold {after} bytes of metadata: at most max.metadata.bytes={limit}."),
            ));
        }
        let partitions = image.topics().partition_count();
        if after > before
            && !is_exempt
            && !(is_retention && self.memory.is_some_and(|it| it.reserve_for_retention(partitions, after)))
        {
            self.reserve(partitions, after)?;
        }
        self.working = image;
        self.bytes = bytes;
        self.records.append(&mut versioned);
        Ok(())
    }

    /// Whether the record sets `memory.budget.bytes` for this broker or for all brokers. Such a change must succeed even
    /// while the memory budget is exhausted. It must still respect a limit on metadata size that the operator has set,
    /// because the next startup checks that limit.
    fn sets_budget(&self, record: &MetadataRecord) -> bool {
        matches!(record, MetadataRecord::Config(config)
            if config.resource_type == crate::image::resource_type::BROKER
                && config.name == keys::MEMORY_BUDGET_BYTES.name
                && (config.resource_name.is_empty() || config.resource_name == self.config.node_id().to_string()))
    }

    /// Records that the limit set by `property` was reached, and returns the error for the client.
    fn limit(&self, property: &'static str, message: String) -> ApiError {
        let mut limits = self.limits.borrow_mut();
        if !limits.iter().any(|reached| reached.property == property) {
            limits.push(LimitReached { property, message: message.clone() });
        }
        ApiError::policy_violation(message)
    }

    /// Builds the command's result, which has no records if `validate_only` is set.
    pub(super) fn finish<R>(self, response: R, validate_only: bool) -> ControllerResult<R> {
        let records = if validate_only { Vec::new() } else { self.records };
        ControllerResult { limits: self.limits.into_inner(), ..ControllerResult::atomic(records, response) }
    }
}

/// Whether the record changes how long or how much of a log is kept, for a topic or as the broker's default.
fn sets_retention(record: &MetadataRecord) -> bool {
    matches!(record, MetadataRecord::Config(config)
        if ["retention.ms", "retention.bytes", "cleanup.policy"].iter().any(|name| config.name.ends_with(name)))
}

/// Reports that a record built here failed to encode or apply. That is a bug in weir, returned as an error so
/// that the broker keeps running.
fn internal(error: crate::MetadataError) -> ApiError {
    ApiError::new(weir_protocol::messages::ErrorCode::UNKNOWN_SERVER_ERROR, error.to_string())
}

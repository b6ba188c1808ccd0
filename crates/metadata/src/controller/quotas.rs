//! AlterClientQuotas.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use weir_protocol::messages::*;

use super::batch::Batch;
use super::topic_name::shown;
use super::{ApiError, Controller, ControllerResult};
use crate::image::QuotaEntity;

/// Kafka's names for the entity types that client quotas apply to, and for the quota keys.
pub mod names {
    /// The quota entity type for a principal's name.
    pub const USER: &str = "user";
    /// The quota entity type for a client id.
    pub const CLIENT_ID: &str = "client-id";
    /// The quota entity type for a client's IP address.
    pub const IP: &str = "ip";
    /// The quota key that limits the bytes of produce requests per second.
    pub const PRODUCER_BYTE_RATE: &str = "producer_byte_rate";
    /// The quota key that limits the bytes of fetch responses per second.
    pub const CONSUMER_BYTE_RATE: &str = "consumer_byte_rate";
    /// The quota key that limits request processing time, in percent of one thread.
    pub const REQUEST_PERCENTAGE: &str = "request_percentage";
    /// The quota key that limits the partitions created or deleted per second.
    pub const CONTROLLER_MUTATION_RATE: &str = "controller_mutation_rate";
    /// The quota key that limits new connections per second.
    pub const CONNECTION_CREATION_RATE: &str = "connection_creation_rate";
}

use names::*;

/// Meters the partitions that a client creates and deletes (KIP-599).
pub trait MutationQuota: std::fmt::Debug + Sync + std::panic::RefUnwindSafe {
    /// Records `partitions` mutations. Returns false, and records nothing, if they must be refused.
    fn admit(&self, partitions: usize) -> bool;
}

impl<'a> Controller<'a> {
    /// Makes the controller check `quota` before it creates or deletes partitions.
    pub fn with_mutation_quota(self, quota: &'a dyn MutationQuota) -> Self {
        Self { mutation_quota: Some(quota), ..self }
    }

    /// Charges `partitions` to the mutation quota. Call it only for an item that is otherwise valid.
    pub(super) fn admit_mutations(&self, partitions: usize) -> Result<(), ApiError> {
        match self.mutation_quota.is_none_or(|quota| quota.admit(partitions)) {
            true => Ok(()),
            false => Err(ApiError::new(
                ErrorCode::THROTTLING_QUOTA_EXCEEDED,
                "The throttling quota has been exceeded.",
            )),
        }
    }

    /// Handles AlterClientQuotas. Each entity is handled separately, and gets all of its operations or none.
    /// An entity that is named twice has one result.
    pub fn alter_client_quotas(
        &self,
        request: &AlterClientQuotasRequest,
    ) -> ControllerResult<AlterClientQuotasResponse> {
        let mut batch = Batch::new(self);
        let mut by_entity: BTreeMap<QuotaEntity, Vec<&[OpData]>> = BTreeMap::new();
        for entry in &request.entries {
            let parts = entry.entity.iter().map(|part| (part.entity_type.clone(), part.entity_name.clone()));
            let mut entity: QuotaEntity = parts.collect();
            entity.sort();
            by_entity.entry(entity).or_default().push(&entry.ops);
        }
        let alter = |(entity, operations): (QuotaEntity, Vec<&[OpData]>)| {
            let (error_code, error_message) = ApiError::parts(match operations.as_slice() {
                [operations] => alter_entity(&entity, operations, &mut batch),
                _ => Err(ApiError::invalid_request("Ignoring duplicate entity")),
            });
            let part = |(entity_type, entity_name)| AlterClientQuotasResponseEntityData {
                entity_type,
                entity_name,
                ..Default::default()
            };
            let entity = entity.into_iter().map(part).collect();
            AlterClientQuotasResponseEntryData { error_code, error_message, entity, ..Default::default() }
        };
        let entries = by_entity.into_iter().map(alter).collect();
        batch.finish(AlterClientQuotasResponse { entries, ..Default::default() }, request.validate_only)
    }
}

fn alter_entity(entity: &QuotaEntity, operations: &[OpData], batch: &mut Batch<'_>) -> Result<(), ApiError> {
    let mut keys = BTreeSet::new();
    if let Some(repeated) = operations.iter().find(|operation| !keys.insert(&operation.key)) {
        let key = shown(&repeated.key);
        return Err(ApiError::invalid_request(format!(
            "Duplicate quota key {key} not updating quota for this entity"
        )));
    }
    let is_ip = validate_entity(entity)?;
    let current = batch.image().security().quotas().get(entity);
    let mut records = Vec::new();
    for operation in operations {
        let wanted = (!operation.remove).then_some(operation.value);
        if let Some(value) = wanted {
            validate_value(is_ip, &operation.key, value)?;
            validate_address(entity)?;
        }
        if current.and_then(|values| values.get(&operation.key)).copied() == wanted {
            continue;
        }
        let part = |(entity_type, entity_name)| ClientQuotaRecordEntityData {
            entity_type,
            entity_name,
            ..Default::default()
        };
        let record = ClientQuotaRecord {
            entity: entity.iter().cloned().map(part).collect(),
            key: operation.key.clone(),
            value: wanted.unwrap_or(0.0),
            remove: operation.remove,
            ..Default::default()
        };
        records.push(record.into());
    }
    batch.accept(records)
}

/// Validates a quota entity, and returns whether it is an IP address.
fn validate_entity(entity: &QuotaEntity) -> Result<bool, ApiError> {
    let invalid = |message: String| Err(ApiError::invalid_request(message));
    for (index, (entity_type, name)) in entity.iter().enumerate() {
        if ![USER, CLIENT_ID, IP].contains(&entity_type.as_str()) {
            return invalid(format!("Unhandled client quota entity type: {}", shown(entity_type)));
        }
        if entity[..index].iter().any(|(other, _)| other == entity_type) {
            return invalid(format!("Invalid client quota entity, duplicate entity entry {entity_type}"));
        }
        if name.as_deref() == Some("") {
            return invalid(format!("Empty {entity_type} not supported"));
        }
    }
    match (entity.len(), entity.iter().any(|(entity_type, _)| entity_type == IP)) {
        (0, _) => invalid("Invalid empty client quota entity".to_owned()),
        (2.., true) => invalid(
            "Invalid quota entity combination, IP entity should not be combined with User or ClientId"
                .to_owned(),
        ),
        (_, is_ip) => Ok(is_ip),
    }
}

/// Refuses an `ip` entity that is not an IP address. Kafka also accepts host names; their quotas can be
/// removed here, but not set.
fn validate_address(entity: &QuotaEntity) -> Result<(), ApiError> {
    match entity.as_slice() {
        [(entity_type, Some(name))] if entity_type == IP && name.parse::<IpAddr>().is_err() => {
            Err(ApiError::invalid_request(format!(
                "{} is not a valid IP address; host names are not resolved.",
                shown(name)
            )))
        }
        _ => Ok(()),
    }
}

fn validate_value(is_ip: bool, key: &str, value: f64) -> Result<(), ApiError> {
    let invalid = |message: String| Err(ApiError::invalid_request(message));
    let integer = match (is_ip, key) {
        (true, CONNECTION_CREATION_RATE) => Some((f64::from(i32::MAX), "an INT")),
        (false, PRODUCER_BYTE_RATE | CONSUMER_BYTE_RATE) => Some((i64::MAX as f64, "a LONG")),
        (false, REQUEST_PERCENTAGE | CONTROLLER_MUTATION_RATE) => None,
        _ => return invalid(format!("Invalid configuration key {}", shown(key))),
    };
    match integer {
        _ if !value.is_finite() => invalid(format!("Quota {key} must be a finite number")),
        _ if value <= 0.0 => invalid(format!("Quota {key} must be greater than 0")),
        Some((most, name)) if value > most => {
            invalid(format!("Proposed value for {key} is too large for {name}."))
        }
        Some(_) if value.fract() > 1e-6 => invalid(format!("{key} cannot be a fractional value.")),
        _ => Ok(()),
    }
}

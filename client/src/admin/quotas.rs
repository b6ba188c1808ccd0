//! Describes and changes client quotas.

use std::collections::BTreeMap;
use std::fmt;

use weir_protocol::messages::{
    AlterClientQuotasRequest, AlterClientQuotasRequestEntityData, AlterClientQuotasRequestEntryData,
    ComponentData, DescribeClientQuotasRequest, OpData,
};

use super::{Admin, check, entry};
use crate::Result;

/// Whom a quota is for: a user, a client id, both, or an IP address. For each part, `None` is the default entity.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct QuotaEntity(BTreeMap<String, Option<String>>);

impl QuotaEntity {
    /// A quota entity that names no user, client id or IP address yet. As a filter it matches every entity.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a user to this quota entity. The user is a principal's name without `User:`.
    #[must_use]
    pub fn user(self, name: Option<&str>) -> Self {
        self.with("user", name)
    }

    /// Adds a client id to this quota entity.
    #[must_use]
    pub fn client_id(self, name: Option<&str>) -> Self {
        self.with("client-id", name)
    }

    /// Adds an IP address to this quota entity.
    #[must_use]
    pub fn ip(self, address: Option<&str>) -> Self {
        self.with("ip", address)
    }

    /// The entity's types, which are `user`, `client-id` and `ip`, with their names.
    pub fn parts(&self) -> impl DoubleEndedIterator<Item = (&str, Option<&str>)> {
        self.0.iter().map(|(entity_type, name)| (entity_type.as_str(), name.as_deref()))
    }

    fn with(mut self, entity_type: &str, name: Option<&str>) -> Self {
        self.0.insert(entity_type.to_owned(), name.map(str::to_owned));
        self
    }
}

impl fmt::Display for QuotaEntity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, (entity_type, name)) in self.parts().rev().enumerate() {
            f.write_str(if index == 0 { "" } else { ", " })?;
            match name {
                Some(name) => write!(f, "{entity_type} {name:?}")?,
                None => write!(f, "the default {entity_type}")?,
            }
        }
        Ok(())
    }
}

impl Admin {
    /// Describes the quotas of the entities that match every component of `filter`. Each entity maps to its quota values by
    /// key.
    pub async fn describe_quotas(
        &self,
        filter: &QuotaEntity,
    ) -> Result<BTreeMap<QuotaEntity, BTreeMap<String, f64>>> {
        const CONTEXT: &str = "describing quotas";
        let components = filter.parts().map(|(entity_type, name)| ComponentData {
            entity_type: entity_type.to_owned(),
            // Match type 0 selects the entity with this name, and 1 selects the default entity.
            match_type: name.is_none().into(),
            r#match: name.map(str::to_owned),
            ..Default::default()
        });
        let request = DescribeClientQuotasRequest { components: components.collect(), ..Default::default() };
        self.retry(CONTEXT, || async {
            let response = self.cluster.call_any(|_| request.clone()).await?;
            check(CONTEXT, response.error_code, response.error_message)?;
            let entries = response.entries.into_iter().flatten().map(|entry| {
                let parts = entry.entity.into_iter().map(|part| (part.entity_type, part.entity_name));
                (
                    QuotaEntity(parts.collect()),
                    entry.values.into_iter().map(|it| (it.key, it.value)).collect(),
                )
            });
            Ok(entries.collect())
        })
        .await
    }

    /// Sets quotas of `entity` by key, such as `producer_byte_rate`; `None` removes one. All change, or none.
    pub async fn alter_quotas(&self, entity: &QuotaEntity, changes: &[(&str, Option<f64>)]) -> Result<()> {
        let context = &format!("changing the quotas of {entity}");
        let parts = entity.parts().map(|(entity_type, name)| AlterClientQuotasRequestEntityData {
            entity_type: entity_type.to_owned(),
            entity_name: name.map(str::to_owned),
            ..Default::default()
        });
        let ops = changes.iter().map(|(key, value)| OpData {
            key: (*key).to_owned(),
            value: value.unwrap_or(0.0),
            remove: value.is_none(),
            ..Default::default()
        });
        let change = AlterClientQuotasRequestEntryData {
            entity: parts.collect(),
            ops: ops.collect(),
            ..Default::default()
        };
        let request = AlterClientQuotasRequest { entries: vec![change], ..Default::default() };
        self.retry(context, || async {
            let result = entry(context, self.cluster.call_any(|_| request.clone()).await?.entries)?;
            check(context, result.error_code, result.error_message)
        })
        .await
    }
}

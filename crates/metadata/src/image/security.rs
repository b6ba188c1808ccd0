//! Quotas, SCRAM credentials, access control entries and delegation tokens.

use std::sync::Arc;

use weir_protocol::messages::{
    AccessControlEntryRecord, ClientQuotaRecord, DelegationTokenRecord, UserScramCredentialRecord,
};
use weir_protocol::wire::Uuid;

use super::memory;
use crate::acl::AclIndex;

/// Whom a quota is for: pairs of entity type and name, `None` for the default of that type; sorted by type.
pub type QuotaEntity = Vec<(String, Option<String>)>;

/// The client quotas, SCRAM credentials, ACLs and delegation tokens of an image.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct SecurityImage {
    quotas: imbl::OrdMap<QuotaEntity, imbl::OrdMap<String, f64>>,
    credentials: imbl::OrdMap<(i8, String), Arc<UserScramCredentialRecord>>,
    acls: imbl::OrdMap<Uuid, Arc<AccessControlEntryRecord>>,
    tokens: imbl::OrdMap<String, Arc<DelegationTokenRecord>>,
    acl_index: AclIndex,
    /// The bytes of memory that the client quotas, the ACLs and the ACL index use.
    rule_bytes: usize,
    credential_bytes: usize,
}

impl SecurityImage {
    /// Quotas by entity and key.
    pub fn quotas(&self) -> &imbl::OrdMap<QuotaEntity, imbl::OrdMap<String, f64>> {
        &self.quotas
    }

    /// SCRAM credentials by mechanism and user.
    pub fn credentials(&self) -> &imbl::OrdMap<(i8, String), Arc<UserScramCredentialRecord>> {
        &self.credentials
    }

    /// Access control entries by id.
    pub fn acls(&self) -> &imbl::OrdMap<Uuid, Arc<AccessControlEntryRecord>> {
        &self.acls
    }

    /// Access control entries by resource.
    pub fn acl_index(&self) -> &AclIndex {
        &self.acl_index
    }

    /// Delegation tokens by id.
    pub fn tokens(&self) -> &imbl::OrdMap<String, Arc<DelegationTokenRecord>> {
        &self.tokens
    }

    /// The memory of the delegation tokens that a principal has created.
    pub(crate) fn token_bytes_of(&self, requester: &str) -> usize {
        self.tokens.values().filter(|it| it.requester == requester).map(|it| token_bytes(it)).sum()
    }

    pub(super) fn apply_quota(&mut self, record: &ClientQuotaRecord) {
        let mut entity: QuotaEntity =
            record.entity.iter().map(|part| (part.entity_type.clone(), part.entity_name.clone())).collect();
        entity.sort();
        let mut values = self.quotas.get(&entity).cloned().unwrap_or_default();
        self.rule_bytes -= quota_bytes(&entity, &values);
        if record.remove {
            values.remove(&record.key);
        } else {
            values.insert(record.key.clone(), record.value);
        }
        self.rule_bytes += quota_bytes(&entity, &values);
        if values.is_empty() {
            self.quotas.remove(&entity);
        } else {
            self.quotas.insert(entity, values);
        }
    }

    pub(super) fn add_credential(&mut self, record: &UserScramCredentialRecord) {
        self.remove_credential(&record.name, record.mechanism);
        self.credential_bytes += credential_bytes(record);
        self.credentials.insert((record.mechanism, record.name.clone()), Arc::new(record.clone()));
    }

    pub(super) fn remove_credential(&mut self, name: &str, mechanism: i8) {
        if let Some(record) = self.credentials.remove(&(mechanism, name.to_owned())) {
            self.credential_bytes -= credential_bytes(&record);
        }
    }

    pub(super) fn add_acl(&mut self, record: &AccessControlEntryRecord) {
        // If an ACL with this record's id already exists, the record replaces it.
        let _ = self.remove_acl(record.id);
        let acl = Arc::new(record.clone());
        self.rule_bytes += acl_bytes(&acl);
        self.acl_index.insert(Arc::clone(&acl));
        self.acls.insert(record.id, acl);
    }

    pub(super) fn remove_acl(&mut self, id: Uuid) -> Result<(), String> {
        let acl = self.acls.remove(&id).ok_or_else(|| format!("there is no access control entry {id}"))?;
        self.rule_bytes -= acl_bytes(&acl);
        self.acl_index.remove(&acl);
        Ok(())
    }

    pub(super) fn add_token(&mut self, record: &DelegationTokenRecord) {
        self.remove_token(&record.token_id);
        self.credential_bytes += token_bytes(record);
        self.tokens.insert(record.token_id.clone(), Arc::new(record.clone()));
    }

    pub(super) fn remove_token(&mut self, id: &str) {
        self.credential_bytes -= self.tokens.remove(id).map_or(0, |token| token_bytes(&token));
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.rule_bytes + self.credential_bytes
    }
}

fn token_bytes(token: &DelegationTokenRecord) -> usize {
    let strings =
        [&token.token_id, &token.token_id, &token.owner, &token.requester].into_iter().chain(&token.renewers);
    let blocks = strings.map(String::len).chain([16 + size_of_val(token), size_of_val(&*token.renewers)]);
    blocks.map(memory::heap).sum::<usize>() + memory::map_entry(32, 8)
}

/// The memory of an entity's quotas, including its row in the broker's quota table.
fn quota_bytes(entity: &QuotaEntity, values: &imbl::OrdMap<String, f64>) -> usize {
    let names: usize =
        entity.iter().flat_map(|(_, name)| name).map(|name| 2 * memory::heap(name.len())).sum();
    if values.is_empty() { 0 } else { 1280 + names + values.len() * 64 }
}

fn acl_bytes(acl: &AccessControlEntryRecord) -> usize {
    let texts = [&acl.resource_name, &acl.resource_name, &acl.principal, &acl.host];
    memory::heap(size_of::<AccessControlEntryRecord>() + 16)
        + memory::map_entry(16, 8)
        + AclIndex::ENTRY_BYTES
        + texts.iter().map(|text| memory::heap(text.len())).sum::<usize>()
}

fn credential_bytes(record: &UserScramCredentialRecord) -> usize {
    let UserScramCredentialRecord { name, salt, stored_key, server_key, .. } = record;
    let blocks =
        [size_of_val(record) + 16, name.len(), name.len(), salt.len(), stored_key.len(), server_key.len()];
    memory::map_entry(32, 8) + blocks.into_iter().map(memory::heap).sum::<usize>()
}

//! CreateAcls and DeleteAcls.

use std::collections::BTreeSet;
use std::sync::Arc;

use weir_protocol::messages::*;
use weir_protocol::wire::{UnknownTags, Uuid};

use super::batch::Batch;
use super::topic_name::shown;
use super::{ApiError, Controller, ControllerResult, MAX_RECORDS_PER_USER_OP};
use crate::acl::{AclFilter, CLUSTER_NAME, HostPattern, code};

/// The first level of `metadata.version` with CIDR hosts: 4.4-IV1.
const FIRST_WITH_CIDR: i16 = 32;

/// For each filter of a DeleteAcls request, the ACLs that it deleted.
pub type DeletedAcls = Vec<Result<Vec<Arc<AccessControlEntryRecord>>, ApiError>>;

impl Controller<'_> {
    /// Handles CreateAcls. Each ACL is validated separately, and all accepted ones go into one batch.
    /// Creating an existing ACL succeeds and writes nothing.
    pub fn create_acls(
        &self,
        request: &CreateAclsRequest,
        new_id: &mut dyn FnMut() -> Uuid,
    ) -> ControllerResult<CreateAclsResponse> {
        let mut batch = Batch::new(self);
        let create = |creation| {
            let (error_code, error_message) = ApiError::parts(self.create_acl(creation, new_id, &mut batch));
            AclCreationResult { error_code, error_message, ..Default::default() }
        };
        let results = request.creations.iter().map(create).collect();
        batch.finish(CreateAclsResponse { results, ..Default::default() }, false)
    }

    fn create_acl(
        &self,
        creation: &AclCreation,
        new_id: &mut dyn FnMut() -> Uuid,
        batch: &mut Batch<'_>,
    ) -> Result<(), ApiError> {
        validate(creation)?;
        self.validate_host(&creation.host)?;
        let security = batch.image().security();
        let mut acl = AccessControlEntryRecord {
            id: new_id(),
            resource_type: creation.resource_type,
            resource_name: creation.resource_name.clone(),
            pattern_type: creation.resource_pattern_type,
            principal: creation.principal.clone(),
            host: creation.host.clone(),
            operation: creation.operation,
            permission_type: creation.permission_type,
            unknown_tags: UnknownTags::NONE,
        };
        if security.acl_index().contains(&acl) {
            return Ok(());
        }
        while security.acls().contains_key(&acl.id) {
            acl.id = new_id();
        }
        batch.accept(vec![acl.into()])
    }

    fn validate_host(&self, host: &str) -> Result<(), ApiError> {
        if host.is_empty() {
            return Err(ApiError::invalid_request("Host pattern cannot be null or empty"));
        }
        if !host.contains('/') {
            return Ok(());
        }
        if self.image.features().metadata_version() < FIRST_WITH_CIDR {
            let message = "CIDR-based ACL host patterns require metadata version 4.4-IV1 or higher.";
            return Err(ApiError::new(ErrorCode::UNSUPPORTED_VERSION, message));
        }
        if HostPattern::parse(host) == HostPattern::Nothing {
            let host = shown(host);
            return Err(ApiError::invalid_request(format!(
                "Invalid CIDR notation '{host}': expected address/bits"
            )));
        }
        Ok(())
    }

    /// Handles DeleteAcls in one batch. Each filter sees the ACLs as they were before the request.
    ///
    /// The whole request fails if its filters have more than `most_matches` matches, for which the caller has
    /// memory, or match more ACLs than one batch may remove.
    pub fn delete_acls(
        &self,
        request: &DeleteAclsRequest,
        most_matches: usize,
    ) -> ControllerResult<Result<DeletedAcls, ApiError>> {
        self.remove_matching(request, most_matches).into()
    }

    fn remove_matching(
        &self,
        request: &DeleteAclsRequest,
        most_matches: usize,
    ) -> Result<ControllerResult<DeletedAcls>, ApiError> {
        let mut results = Vec::with_capacity(request.filters.len());
        let (mut ids, mut left) = (BTreeSet::new(), most_matches);
        for filter in request.filters.iter().map(AclFilter::from) {
            if let Err(error) = filter.validate() {
                results.push(Err(error));
                continue;
            }
            let matching = self.image.security().acl_index().matching(filter);
            let matching: Vec<_> = matching.take(left.saturating_add(1)).cloned().collect();
            ids.extend(matching.iter().map(|acl| acl.id));
            if ids.len() > MAX_RECORDS_PER_USER_OP {
                return Err(ApiError::invalid_request(format!(
                    "Cannot remove more than {MAX_RECORDS_PER_USER_OP} acls in a single delete operation."
                )));
            }
            left = left.checked_sub(matching.len()).ok_or_else(|| {
                let message =
                    "More ACLs match than when the request arrived; nothing was deleted. Try again.";
                ApiError::new(ErrorCode::REQUEST_TIMED_OUT, message)
            })?;
            results.push(Ok(matching));
        }
        let mut batch = Batch::new(self);
        let remove = |id| RemoveAccessControlEntryRecord { id, unknown_tags: UnknownTags::NONE }.into();
        batch.accept(ids.into_iter().map(remove).collect())?;
        Ok(batch.finish(results, false))
    }
}

fn validate(acl: &AclCreation) -> Result<(), ApiError> {
    for (field, value, valid) in [
        ("resourceType", acl.resource_type, code::ANY + 1..=code::LAST_RESOURCE_TYPE),
        ("patternType", acl.resource_pattern_type, code::LITERAL..=code::PREFIXED),
        ("operation", acl.operation, code::ALL_OPERATIONS..=code::LAST_OPERATION),
        ("permissionType", acl.permission_type, code::DENY..=code::ALLOW),
    ] {
        if !valid.contains(&value) {
            return Err(ApiError::invalid_request(format!("Invalid {field} {value}")));
        }
    }
    let message = if acl.resource_type == code::CLUSTER && acl.resource_name != CLUSTER_NAME {
        format!("The only valid name for the CLUSTER resource is {CLUSTER_NAME}")
    } else if acl.resource_name.is_empty() {
        "Invalid empty resource name".to_owned()
    } else if !acl.principal.contains(':') {
        format!(
            "Could not parse principal from `{}` (no colon is present separating the principal type from the principal name)",
            shown(&acl.principal)
        )
    } else {
        return Ok(());
    };
    Err(ApiError::invalid_request(message))
}

//! DeleteAcls: removes the ACLs that match any filter, and lists them for each filter.

use std::sync::Arc;

use weir_metadata::acl::AclFilter;
use weir_metadata::controller::{ApiError, DeletedAcls, MAX_RECORDS_PER_USER_OP};
use weir_protocol::messages::k31_delete_acls::{DeleteAclsMatchingAcl, DeleteAclsRequest};
use weir_protocol::messages::{ApiKey, ErrorCode};
use weir_protocol::wire::{EncodeError, Sink, put_array_len, put_empty_tags, put_i32, put_nullable_string};

use super::k30_create_acls::no_authorizer;
use crate::api::error::ConnectionError;
use crate::api::request::Request;
use crate::api::response::Response;
use crate::broker::StandaloneRole;
use crate::cluster::errors::controller_code;
use crate::runtime::scheduling::yield_now;

/// The memory for the result of one filter, including its message.
const FILTER_BYTES: usize = 128;
/// The memory for one ACL that matches a filter, in a list that grows by doubling.
const MATCH_BYTES: usize = 3 * size_of::<usize>();
/// The memory for the record that removes one ACL, as a value and encoded.
const RECORD_BYTES: usize = 640;
/// Memory is leased for this many extra ACLs, because more may match between counting them and the controller's decision.
const SPARE_MATCHES: usize = 8;

/// Handles DeleteAcls, and responds once the removal of the ACLs is durable and in force.
pub(crate) async fn handle(
    mut request: Request,
    role: Arc<StandaloneRole>,
) -> Result<Option<Response>, ConnectionError> {
    let asked = request.decode(DeleteAclsRequest::decode)?;
    let count = asked.filters.len();
    let deleted = if request.broker.security.authorizer.is_enabled() {
        let matches = count_matches(&request, &asked).await + SPARE_MATCHES;
        let records = matches.min(MAX_RECORDS_PER_USER_OP);
        request.lease_more(count * FILTER_BYTES + matches * MATCH_BYTES + records * RECORD_BYTES).await?;
        let asked = request.share(asked);
        let deleted = request
            .command(&role.controller, move |controller| controller.delete_acls(&asked, matches))
            .await;
        deleted.unwrap_or_else(|error| Err(ApiError::new(controller_code(&error), error.to_string())))
    } else {
        Err(no_authorizer())
    };
    Ok(Some(request.respond(|w| encode(w, request.version, count, &deleted)).await?))
}

async fn count_matches(request: &Request, asked: &DeleteAclsRequest) -> usize {
    let index = request.broker.image().security().acl_index().clone();
    let mut matches = 0;
    for filter in asked.filters.iter().map(AclFilter::from) {
        matches += index.matching(filter).count();
        yield_now().await;
    }
    matches
}

fn encode(
    w: &mut dyn Sink,
    version: i16,
    filters: usize,
    deleted: &Result<DeletedAcls, ApiError>,
) -> Result<(), EncodeError> {
    let flexible = ApiKey::DeleteAcls.is_flexible(version);
    put_i32(w, 0);
    put_array_len(w, flexible, Some(filters))?;
    for index in 0..filters {
        let (error, acls) = match deleted.as_ref().and_then(|results| results[index].as_ref()) {
            Ok(acls) => (None, acls.as_slice()),
            Err(error) => (Some(error), &[][..]),
        };
        w.put_error(error.map_or(ErrorCode::NONE, |error| error.code).0);
        put_nullable_string(w, flexible, error.map(|error| error.message.as_str()))?;
        put_array_len(w, flexible, Some(acls.len()))?;
        for acl in acls {
            let matching = DeleteAclsMatchingAcl {
                error_message: None,
                resource_type: acl.resource_type,
                resource_name: acl.resource_name.clone(),
                pattern_type: acl.pattern_type,
                principal: acl.principal.clone(),
                host: acl.host.clone(),
                operation: acl.operation,
                permission_type: acl.permission_type,
                ..Default::default()
            };
            matching.encode(w, version)?;
        }
        if flexible {
            put_empty_tags(w);
        }
    }
    if flexible {
        put_empty_tags(w);
    }
    Ok(())
}

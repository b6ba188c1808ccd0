//! DescribeAcls: the ACLs that match a filter, grouped by resource pattern and encoded while they are sent.

use std::sync::Arc;

use weir_metadata::acl::AclFilter;
use weir_metadata::controller::ApiError;
use weir_protocol::messages::k29_describe_acls::{DescribeAclsRequest, DescribeAclsResponse};
use weir_protocol::messages::{AccessControlEntryRecord, ApiKey, ErrorCode};
use weir_protocol::wire::{EncodeError, Sink, put_array_len, put_empty_tags, put_i8, put_i32, put_string};

use crate::api::error::ConnectionError;
use crate::api::request::Request;
use crate::api::response::{Part, Response};

type Acl = Arc<AccessControlEntryRecord>;

/// The code of the LITERAL pattern type, which is the only one in version 0 of DescribeAcls.
const LITERAL: i8 = 3;

/// Handles DescribeAcls from this broker's copy of the cluster metadata.
pub(crate) async fn handle(mut request: Request) -> Result<Option<Response>, ConnectionError> {
    let asked = request.decode(DescribeAclsRequest::decode)?;
    let (version, filter) = (request.version, AclFilter::from(&asked));
    let validated = match request.broker.security.authorizer.is_enabled() {
        true => filter.validate(),
        false => {
            Err(ApiError::new(ErrorCode::SECURITY_DISABLED, "No Authorizer is configured on the broker"))
        }
    };
    if let Err(ApiError { code, message }) = validated {
        let response =
            DescribeAclsResponse { error_code: code, error_message: Some(message), ..Default::default() };
        return Ok(Some(request.respond(|w| response.encode(w, version)).await?));
    }
    let index = request.broker.image().security().acl_index().clone();
    let is_listed = |acl: &&Acl| version > 0 || acl.pattern_type == LITERAL;
    let count = index.matching(filter).filter(is_listed).count();
    let lease = request.lease_work_unless_small(count * size_of::<Acl>()).await?;
    let mut acls = Vec::with_capacity(count);
    acls.extend(index.matching(filter).filter(is_listed).cloned());
    let encode = move |part, w: &mut dyn Sink| {
        let _held_with_the_list = &lease;
        encode(w, &acls, part, version)
    };
    Ok(Some(request.respond_in_parts(count, 0, encode).await?))
}

fn same_pattern(a: &Acl, b: &Acl) -> bool {
    (a.resource_type, a.pattern_type, &a.resource_name) == (b.resource_type, b.pattern_type, &b.resource_name)
}

/// Encodes one part of the DescribeAcls response. Each item is one ACL. The first ACL of a resource pattern also writes the start
/// of that resource's entry, and the last one writes its end.
fn encode(w: &mut dyn Sink, acls: &[Acl], part: Part, version: i16) -> Result<(), EncodeError> {
    let flexible = ApiKey::DescribeAcls.is_flexible(version);
    let end_of_struct = |w: &mut dyn Sink| {
        if flexible {
            put_empty_tags(w);
        }
    };
    let (before, from) = match part {
        Part::Head => {
            put_i32(w, 0);
            w.put_error(ErrorCode::NONE.0);
            put_string(w, flexible, "")?;
            return put_array_len(w, flexible, Some(acls.chunk_by(same_pattern).count()));
        }
        Part::Item(index) => acls.split_at(index),
        Part::Tail => {
            end_of_struct(w);
            return Ok(());
        }
    };
    let Some((acl, after)) = from.split_first() else { return Ok(()) };
    if before.last().is_none_or(|previous| !same_pattern(previous, acl)) {
        put_i8(w, acl.resource_type);
        put_string(w, flexible, &acl.resource_name)?;
        if version >= 1 {
            put_i8(w, acl.pattern_type);
        }
        put_array_len(w, flexible, Some(from.iter().take_while(|other| same_pattern(other, acl)).count()))?;
    }
    put_string(w, flexible, &acl.principal)?;
    put_string(w, flexible, &acl.host)?;
    put_i8(w, acl.operation);
    put_i8(w, acl.permission_type);
    end_of_struct(w);
    if after.first().is_none_or(|next| !same_pattern(next, acl)) {
        end_of_struct(w);
    }
    Ok(())
}

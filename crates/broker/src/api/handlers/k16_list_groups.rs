//! ListGroups: the groups of all shards, filtered by state and type.
//!
//! Method: the groups are written one by one under their shards' locks. Their count is written in front afterwards.

use std::sync::Arc;

use weir_coordinator::{GroupError, GroupFilter};
use weir_metadata::acl::{Operation, Resource};
use weir_protocol::messages::k16_list_groups::ListGroupsRequest;
use weir_protocol::messages::{ApiKey, ErrorCode};
use weir_protocol::wire::{EncodeError, Sink, put_array_len, put_empty_tags, put_i32, put_string};

use crate::api::error::ConnectionError;
use crate::api::request::Request;
use crate::api::response::Response;
use crate::coordinators::errors::group_code;

pub(crate) async fn handle(mut request: Request) -> Result<Option<Response>, ConnectionError> {
    let asked = request.decode(ListGroupsRequest::decode)?;
    let broker = Arc::clone(&request.broker);
    let version = request.version;
    let flexible = ApiKey::ListGroups.is_flexible(version);
    let filter = GroupFilter::new(&asked.states_filter, &asked.types_filter);
    drop(asked);
    let access = request.access();
    let sees_all = access.allows(Operation::Describe, Resource::Cluster);
    let body = |w: &mut dyn Sink| -> Result<(usize, ErrorCode), EncodeError> {
        let (mut count, mut code, mut written) = (0, ErrorCode::NONE, Ok(()));
        broker.coordinators.groups.for_each_shard(|shard| {
            let mut list = |fields: [&str; 4]| {
                if !sees_all && !access.allows(Operation::Describe, Resource::Group(fields[0])) {
                    return;
                }
                count += 1;
                if written.is_ok() {
                    written = encode_group(w, version, fields);
                }
            };
            let listed = shard.visit_groups(&filter, |group| {
                list([&group.group_id, &group.protocol_type, group.state.as_str(), group.group_type]);
            });
            for group in shard.consumer_groups() {
                let state = group.state();
                if filter.passes_consumer_group(state) {
                    list([group.group_id(), "consumer", state.as_str(), "consumer"]);
                }
            }
            for group in shard.typed_groups().filter(|group| filter.passes_typed_group(*group)) {
                list([group.group_id(), group.group_type(), group.state(), group.group_type()]);
            }
            match listed {
                // A coordinator shard that reports NOT_COORDINATOR is skipped: its groups have another coordinator, or none
                // for now.
                Ok(()) | Err(GroupError::NotCoordinator) => {}
                Err(error) => code = group_code(&error),
            }
        });
        written?;
        if flexible {
            put_empty_tags(w);
        }
        Ok((count, code))
    };
    let front = |w: &mut dyn Sink, (count, code): (usize, ErrorCode)| -> Result<(), EncodeError> {
        if version >= 1 {
            put_i32(w, 0);
        }
        w.put_error(code.0);
        put_array_len(w, flexible, Some(count))
    };
    Ok(Some(request.respond_with_state(body, front).await?))
}

fn encode_group(
    w: &mut dyn Sink,
    version: i16,
    [group_id, protocol_type, state, group_type]: [&str; 4],
) -> Result<(), EncodeError> {
    let flexible = ApiKey::ListGroups.is_flexible(version);
    put_string(w, flexible, group_id)?;
    put_string(w, flexible, protocol_type)?;
    if version >= 4 {
        put_string(w, flexible, state)?;
    }
    if version >= 5 {
        put_string(w, flexible, group_type)?;
    }
    if flexible {
        put_empty_tags(w);
    }
    Ok(())
}

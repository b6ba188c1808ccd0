//! DeleteGroups: deletes empty groups and their offsets.
//!
//! Method: the groups of each shard are one command; the results are put back into the order of the request.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use weir_coordinator::{Command, DeleteGroups, GroupError, Reply as GroupReply};
use weir_metadata::acl::{Operation, Resource};
use weir_protocol::messages::ErrorCode;
use weir_protocol::messages::k42_delete_groups::{
    DeletableGroupResult, DeleteGroupsRequest, DeleteGroupsResponse,
};

use crate::api::error::ConnectionError;
use crate::api::request::Request;
use crate::api::response::Response;
use crate::coordinators::errors::group_code;
use crate::coordinators::groups::Slot;
use crate::share::lifecycle;
use crate::telemetry::audit::{Caller, audit};

/// The memory for one group of a DeleteGroups request: in the deduplication set, in the sorted list, in a command and as a
/// result.
const GROUP_BYTES: usize = 384;

pub(crate) async fn handle(mut request: Request) -> Result<Option<Response>, ConnectionError> {
    let asked = request.decode(DeleteGroupsRequest::decode)?;
    let work = asked.groups_names.iter().map(|name| GROUP_BYTES + 4 * name.len()).sum();
    request.lease_more(work).await?;
    let broker = Arc::clone(&request.broker);
    let access = request.access();
    let mut seen = HashSet::new();
    let mut results: Vec<DeletableGroupResult> = Vec::new();
    let mut by_shard = BTreeMap::new();
    for group_id in asked.groups_names {
        if !seen.insert(group_id.clone()) {
            continue;
        }
        let at = results.len();
        let mut result = DeletableGroupResult { group_id, ..DeletableGroupResult::default() };
        let permitted = access.check(Operation::Delete, Resource::Group(&result.group_id));
        let mut home = permitted.and_then(|()| broker.coordinators.groups.home(&result.group_id));
        if let Ok(slot) = &home
            && broker.coordinators.groups.look(slot, |shard| shard.share_group(&result.group_id).is_ok())
        {
            home = Box::pin(delete_share_state(&mut request, slot, &result.group_id)).await.and(home);
        }
        match home {
            Ok(slot) => {
                let (_, positions) = by_shard.entry(slot.index()).or_insert_with(|| (slot, Vec::new()));
                positions.push(at);
            }
            Err(code) => result.error_code = code,
        }
        results.push(result);
    }
    drop((seen, access));
    for (slot, positions) in by_shard.into_values() {
        let group_ids = positions.iter().filter_map(|at| results.get(*at)).map(|it| it.group_id.clone());
        let command = Command::DeleteGroups(DeleteGroups { group_ids: group_ids.collect() });
        let outcome = request.coordinate(&slot, command).await;
        let mut codes: Vec<ErrorCode> = match outcome {
            Ok(GroupReply::DeleteGroups(outcomes)) => {
                outcomes.iter().map(|(_, result)| code(result)).collect()
            }
            Ok(_) => Vec::new(),
            Err(code) => vec![code; positions.len()],
        };
        codes.resize(positions.len(), ErrorCode::UNKNOWN_SERVER_ERROR);
        for (at, code) in positions.into_iter().zip(codes) {
            if let Some(result) = results.get_mut(at) {
                result.error_code = code;
            }
        }
    }
    let caller = Caller::of(&request.connection);
    for result in results.iter().filter(|it| it.error_code.is_ok()) {
        audit!(Some(&caller), "group deleted", group = result.group_id);
    }
    let response = DeleteGroupsResponse { results, ..DeleteGroupsResponse::default() };
    Ok(Some(request.respond(|w| response.encode(w, request.version)).await?))
}

/// Deletes a share group's state, which must happen before the group itself is deleted.
async fn delete_share_state(request: &mut Request, slot: &Slot, group_id: &str) -> Result<(), ErrorCode> {
    request.prepare_to_replicate()?;
    let results =
        lifecycle::delete(&request.broker, slot, group_id, |_| true).await.map_err(|refusal| refusal.0)?;
    results.into_values().find(|code| !code.is_ok()).map_or(Ok(()), Err)
}

fn code(result: &Result<(), GroupError>) -> ErrorCode {
    result.as_ref().err().map_or(ErrorCode::NONE, group_code)
}

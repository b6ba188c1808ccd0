//! What the handlers of share and streams groups have in common: the first checks, and describing groups.

use weir_coordinator::{ConsumerError, Shard, TypedGroupView};
use weir_metadata::acl::{Operation, Resource};
use weir_protocol::messages::ErrorCode;
use weir_protocol::wire::{EncodeError, Sink, put_array_len, put_empty_tags, put_i32};

use super::outcome::Responded;
use super::request::Request;
use super::response::Part;
use crate::coordinators::errors::Refusal;
use crate::security::authorizer::Access;

/// The longest member id of a share group, as in Kafka.
const MAX_MEMBER_ID_CHARS: usize = 36;

/// Share groups must be enabled, and the client needs `operation` on the group.
pub(super) fn check_share_group(
    request: &Request,
    group_id: &str,
    operation: Operation,
) -> Result<Access, Refusal> {
    let access = request.access();
    Refusal::if_disabled(request.broker.coordinators.groups.configs().share_disabled())?;
    access.check(operation, Resource::Group(group_id))?;
    Ok(access)
}

pub(super) fn check_share_member(
    request: &Request,
    group_id: &str,
    member_id: &str,
) -> Result<Access, Refusal> {
    let access = check_share_group(request, group_id, Operation::Read)?;
    if !(1..=MAX_MEMBER_ID_CHARS).contains(&member_id.chars().count()) {
        let message = format!("A member id must have 1 to {MAX_MEMBER_ID_CHARS} characters.");
        return Err(Refusal(ErrorCode::INVALID_REQUEST, Some(message)));
    }
    Ok(access)
}

/// A group's description must not name a topic that the client is not authorized to describe.
pub(super) fn check_described<'a>(
    access: &Access,
    mut topics: impl Iterator<Item = &'a String>,
) -> Result<(), Refusal> {
    let message = "The group has topics that the client is not authorized to describe.";
    let are_visible = topics.all(|name| access.allows(Operation::Describe, Resource::Topic(name)));
    if are_visible {
        Ok(())
    } else {
        Err(Refusal(ErrorCode::TOPIC_AUTHORIZATION_FAILED, Some(message.to_owned())))
    }
}

/// Responds with one entry for each group. Only one group's description is built at a time, so memory is leased only for the
/// largest.
pub(super) async fn describe(
    request: &Request,
    (group_ids, disabled): (&[String], Option<&str>),
    find: for<'a> fn(&'a Shard, &str) -> Result<TypedGroupView<'a>, ConsumerError>,
    encode: impl Fn(&mut dyn Sink, &str, Result<TypedGroupView<'_>, Refusal>) -> Result<(), EncodeError>,
) -> Responded {
    let (groups, access) = (&request.broker.coordinators.groups, request.access());
    let home = |id: &str| {
        Refusal::if_disabled(disabled)?;
        let is_allowed = access.allows(Operation::Describe, Resource::Group(id));
        Ok(if is_allowed { groups.home_of_named(id) } else { Err(ErrorCode::GROUP_AUTHORIZATION_FAILED) }?)
    };
    let mut largest = 0;
    for id in group_ids {
        if let (Ok(()), Ok(slot)) = (access.check(Operation::Describe, Resource::Group(id)), home(id)) {
            largest =
                largest.max(groups.look(&slot, |shard| find(shard, id).map_or(0, |it| it.response_bytes())));
        }
        tokio::task::coop::consume_budget().await;
    }
    let _lease = request.lease_work_unless_small(largest).await?;
    let encode_part = |part, w: &mut dyn Sink| match part {
        Part::Head => {
            put_i32(w, 0);
            put_array_len(w, true, Some(group_ids.len()))
        }
        Part::Item(index) => {
            let id = &group_ids[index];
            match home(id) {
                Ok(slot) => groups.look(&slot, |shard| encode(w, id, find(shard, id).map_err(Refusal::from))),
                Err(refusal) => encode(w, id, Err(refusal)),
            }
        }
        Part::Tail => {
            put_empty_tags(w);
            Ok(())
        }
    };
    Ok(Some(request.respond_with_items(group_ids.len(), encode_part).await?))
}

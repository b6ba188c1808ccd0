//! ConsumerGroupDescribe (KIP-848): epochs, members and assignments of consumer groups.
//!
//! The response is encoded straight from the shards, group by group under the shard's lock.

use std::sync::Arc;

use weir_coordinator::{Assignment, Assignor, ConsumerGroupView, ConsumerMemberView};
use weir_metadata::acl::{Operation, Resource};
use weir_metadata::image::MetadataImage;
use weir_protocol::messages::ErrorCode;
use weir_protocol::messages::k69_consumer_group_describe::{
    ConsumerGroupDescribeRequest, ConsumerGroupDescribeResponseDescribedGroup as DescribedGroup,
};
use weir_protocol::wire::{
    EncodeError, Sink, Uuid, put_array_len, put_empty_tags, put_i8, put_i32, put_nullable_string, put_string,
    put_uuid,
};

use crate::api::error::ConnectionError;
use crate::api::request::Request;
use crate::api::response::{Part, Response};
use crate::coordinators::errors::consumer_code;
use crate::security::authorizer::Access;

/// From this version on a member has a type (KIP-1099).
const FIRST_WITH_MEMBER_TYPE: i16 = 1;

pub(crate) async fn handle(mut request: Request) -> Result<Option<Response>, ConnectionError> {
    let asked = request.decode(ConsumerGroupDescribeRequest::decode)?;
    let broker = Arc::clone(&request.broker);
    let groups = &broker.coordinators.groups;
    let version = request.version;
    let access = request.access();
    access.audit(Operation::Describe, asked.group_ids.iter().map(|group_id| Resource::Group(group_id))).await;
    let describe = |w: &mut dyn Sink, group_id: &String| -> Result<(), EncodeError> {
        let refuse = |w: &mut dyn Sink, error_code, error_message| {
            DescribedGroup { error_code, error_message, group_id: group_id.clone(), ..Default::default() }
                .encode(w, version)
        };
        if let Some(reason) = groups.consumers().disabled() {
            return refuse(w, ErrorCode::UNSUPPORTED_VERSION, Some(reason.to_owned()));
        }
        if !access.allows(Operation::Describe, Resource::Group(group_id)) {
            return refuse(w, ErrorCode::GROUP_AUTHORIZATION_FAILED, None);
        }
        let slot = match groups.home_of_named(group_id) {
            Ok(slot) => slot,
            Err(code) => return refuse(w, code, None),
        };
        let operations = access.operations(Resource::Group(group_id), asked.include_authorized_operations);
        let body = Body { image: &broker.image(), assignors: groups.consumers().assignors(), version };
        groups.look(&slot, |shard| match shard.consumer_group(group_id) {
            Ok(group) if !access.is_unrestricted() && body.has_hidden_topic(group, &access) => {
                let message =
                    "The group has described topic(s) that the client is not authorized to describe.";
                refuse(w, ErrorCode::TOPIC_AUTHORIZATION_FAILED, Some(message.to_owned()))
            }
            Ok(group) => body.group(w, group, operations),
            Err(error) => refuse(w, consumer_code(&error), Some(error.to_string())),
        })
    };
    let encode = |part, w: &mut dyn Sink| -> Result<(), EncodeError> {
        match part {
            Part::Head => {
                put_i32(w, 0);
                put_array_len(w, true, Some(asked.group_ids.len()))
            }
            Part::Item(index) => asked.group_ids.get(index).map_or(Ok(()), |group_id| describe(w, group_id)),
            Part::Tail => {
                put_empty_tags(w);
                Ok(())
            }
        }
    };
    Ok(Some(request.respond_with_items(asked.group_ids.len(), encode).await?))
}

struct Body<'a> {
    image: &'a MetadataImage,
    assignors: &'a [Assignor],
    version: i16,
}

impl Body<'_> {
    fn has_hidden_topic(&self, group: ConsumerGroupView<'_>, access: &Access) -> bool {
        let assignments =
            group.members().flat_map(|member| [member.assignment, member.revoking, member.target]);
        let assigned = assignments.flat_map(Assignment::by_topic);
        let mut topics = assigned.filter_map(|(id, _)| self.image.topics().by_id(id));
        topics.any(|topic| !access.allows(Operation::Describe, Resource::Topic(topic.name())))
    }

    fn group(
        &self,
        w: &mut dyn Sink,
        group: ConsumerGroupView<'_>,
        operations: i32,
    ) -> Result<(), EncodeError> {
        w.put_error(ErrorCode::NONE.0);
        put_nullable_string(w, true, None)?;
        put_string(w, true, group.group_id())?;
        put_string(w, true, group.state().as_str())?;
        put_i32(w, group.group_epoch());
        put_i32(w, group.assignment_epoch());
        put_string(w, true, group.assignor(self.assignors).name())?;
        put_array_len(w, true, Some(group.members().len()))?;
        group.members().try_for_each(|member| self.member(w, member))?;
        put_i32(w, operations);
        put_empty_tags(w);
        Ok(())
    }

    fn member(&self, w: &mut dyn Sink, member: ConsumerMemberView<'_>) -> Result<(), EncodeError> {
        put_string(w, true, member.member_id)?;
        put_nullable_string(w, true, member.instance_id)?;
        put_nullable_string(w, true, member.rack_id)?;
        put_i32(w, member.member_epoch);
        put_string(w, true, member.client_id)?;
        put_string(w, true, member.client_host)?;
        put_array_len(w, true, Some(member.topics().len()))?;
        member.topics().try_for_each(|name| put_string(w, true, name))?;
        put_nullable_string(w, true, Some(member.regex.unwrap_or_default()))?;
        self.assignment(w, member.assignment, member.revoking)?;
        self.assignment(w, member.target, &Assignment::default())?;
        if self.version >= FIRST_WITH_MEMBER_TYPE {
            put_i8(w, i8::from(!member.is_classic));
        }
        put_empty_tags(w);
        Ok(())
    }

    /// Encodes the union of two disjoint partition assignments, leaving out deleted topics.
    fn assignment(
        &self,
        w: &mut dyn Sink,
        first: &Assignment,
        second: &Assignment,
    ) -> Result<(), EncodeError> {
        let known = || {
            let only_in_second = second.by_topic().filter(|(id, _)| of_topic(first, *id).is_empty());
            first.by_topic().chain(only_in_second).filter_map(|(id, _)| self.image.topics().by_id(id))
        };
        put_array_len(w, true, Some(known().count()))?;
        for topic in known() {
            let (first, second) = (of_topic(first, topic.id()), of_topic(second, topic.id()));
            put_uuid(w, topic.id());
            put_string(w, true, topic.name())?;
            put_array_len(w, true, Some(first.len() + second.len()))?;
            first.iter().chain(second).for_each(|(_, index)| put_i32(w, *index));
            put_empty_tags(w);
        }
        put_empty_tags(w);
        Ok(())
    }
}

fn of_topic(assignment: &Assignment, id: Uuid) -> &[(Uuid, i32)] {
    &assignment[assignment.partition_point(|it| it.0 < id)..assignment.partition_point(|it| it.0 <= id)]
}

//! DeleteShareGroupOffsets: deletes an empty share group's state of whole topics.

use std::collections::BTreeSet;

use weir_metadata::acl::{Operation, Resource};
use weir_protocol::messages::{
    DeleteShareGroupOffsetsRequest, DeleteShareGroupOffsetsResponse,
    DeleteShareGroupOffsetsResponseTopic as TopicResult, ErrorCode,
};

use crate::api::outcome::Responded;
use crate::api::request::Request;
use crate::api::typed_groups::check_share_group;
use crate::coordinators::errors::Refusal;
use crate::share::lifecycle;

const TOPIC_BYTES: usize = 320;

pub(crate) async fn handle(mut request: Request) -> Responded {
    let asked = request.decode(DeleteShareGroupOffsetsRequest::decode)?;
    request.lease_more(asked.topics.len() * TOPIC_BYTES).await?;
    let response = match delete(&mut request, asked).await {
        Ok(responses) => DeleteShareGroupOffsetsResponse { responses, ..Default::default() },
        Err(Refusal(error_code, error_message)) => {
            DeleteShareGroupOffsetsResponse { error_code, error_message, ..Default::default() }
        }
    };
    Ok(Some(request.respond(|w| response.encode(w, request.version)).await?))
}

async fn delete(
    request: &mut Request,
    asked: DeleteShareGroupOffsetsRequest,
) -> Result<Vec<TopicResult>, Refusal> {
    let access = check_share_group(request, &asked.group_id, Operation::Delete)?;
    request.prepare_to_replicate()?;
    let (broker, mut results) = (&request.broker, Vec::new());
    for topic in asked.topics {
        let error_code =
            access.check(Operation::Read, Resource::Topic(&topic.topic_name)).err().unwrap_or_default();
        let topic_id = broker
            .replicas
            .topics
            .by_name(&topic.topic_name)
            .filter(|_| error_code.is_ok())
            .map(|it| it.id)
            .unwrap_or_default();
        results.push(TopicResult {
            topic_name: topic.topic_name,
            topic_id,
            error_code,
            ..Default::default()
        });
    }
    let (slot, ids): (_, BTreeSet<_>) = (
        broker.coordinators.groups.home_of_named(&asked.group_id)?,
        results.iter().map(|it| it.topic_id).collect(),
    );
    let deleted = lifecycle::delete(broker, &slot, &asked.group_id, |id| ids.contains(&id)).await?;
    for it in results.iter_mut().filter(|it| it.error_code.is_ok()) {
        match deleted.get(&it.topic_id) {
            Some(code) => it.error_code = *code,
            None => {
                (it.topic_id, it.error_code) = (Default::default(), ErrorCode::UNKNOWN_TOPIC_OR_PARTITION);
                it.error_message = Some("There is no offset information to delete.".to_owned());
            }
        }
    }
    Ok(results)
}

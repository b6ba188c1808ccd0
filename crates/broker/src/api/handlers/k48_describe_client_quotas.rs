//! DescribeClientQuotas: the quotas of the entities that match a filter, encoded while they are sent.

use std::collections::BTreeSet;

use weir_metadata::controller::quota_names::{CLIENT_ID, IP, USER};
use weir_metadata::image::QuotaEntity;
use weir_protocol::messages::k48_describe_client_quotas::{
    ComponentData, DescribeClientQuotasRequest, DescribeClientQuotasResponse,
    DescribeClientQuotasResponseEntityData, DescribeClientQuotasResponseEntryData, ValueData,
};
use weir_protocol::messages::{ApiKey, ErrorCode};
use weir_protocol::wire::{Sink, put_array_len, put_empty_tags, put_i32, put_string};

use crate::api::error::ConnectionError;
use crate::api::request::Request;
use crate::api::response::{Part, Response};

/// The entity types that can have quotas.
const ENTITY_TYPES: [&str; 3] = [IP, USER, CLIENT_ID];
/// The memory for one listed entity, excluding its names.
const ENTITY_BYTES: usize = 256;

/// The match types of a component of a DescribeClientQuotas filter.
const EXACT: i8 = 0;
const DEFAULT: i8 = 1;
const SPECIFIED: i8 = 2;

/// Handles DescribeClientQuotas from this broker's copy of the cluster metadata.
pub(crate) async fn handle(mut request: Request) -> Result<Option<Response>, ConnectionError> {
    let asked = request.decode(DescribeClientQuotasRequest::decode)?;
    let version = request.version;
    if let Err((error_code, message)) = check(&asked.components) {
        let error_message = Some(message);
        let response =
            DescribeClientQuotasResponse { error_code, error_message, entries: None, ..Default::default() };
        return Ok(Some(request.respond(|w| response.encode(w, version)).await?));
    }
    let quotas = request.broker.image().security().quotas().clone();
    let matching = || quotas.keys().filter(|entity| matches(&asked, entity));
    let names: usize = matching().flatten().filter_map(|(_, name)| name.as_ref().map(String::len)).sum();
    let count = matching().count();
    let lease = request.lease_work_unless_small(count * ENTITY_BYTES + 2 * names).await?;
    let mut entities = Vec::with_capacity(count);
    entities.extend(matching().cloned());
    let flexible = ApiKey::DescribeClientQuotas.is_flexible(version);
    let encode = move |part, w: &mut dyn Sink| match part {
        Part::Head => {
            let _held_with_the_entities = &lease;
            put_i32(w, 0);
            w.put_error(ErrorCode::NONE.0);
            put_string(w, flexible, "")?;
            put_array_len(w, flexible, Some(count))
        }
        Part::Item(index) => {
            let entity: &QuotaEntity = &entities[index];
            let part = |(entity_type, entity_name)| DescribeClientQuotasResponseEntityData {
                entity_type,
                entity_name,
                ..Default::default()
            };
            let values = quotas.get(entity).into_iter().flatten();
            let values = values.map(|(key, value)| ValueData {
                key: key.clone(),
                value: *value,
                ..Default::default()
            });
            let (entity, values) = (entity.iter().cloned().map(part).collect(), values.collect());
            DescribeClientQuotasResponseEntryData { entity, values, ..Default::default() }.encode(w, version)
        }
        Part::Tail => {
            if flexible {
                put_empty_tags(w);
            }
            Ok(())
        }
    };
    Ok(Some(request.respond_in_parts(count, 0, encode).await?))
}

/// Whether a quota entity matches the request's filter. As in Kafka, the match type SPECIFIED matches the default entity
/// too.
fn matches(filter: &DescribeClientQuotasRequest, entity: &QuotaEntity) -> bool {
    let has = |component: &ComponentData| {
        entity.iter().any(|(entity_type, name)| {
            *entity_type == component.entity_type
                && (component.match_type == SPECIFIED || *name == component.r#match)
        })
    };
    filter.components.iter().all(has) && (!filter.strict || entity.len() == filter.components.len())
}

/// Checks a filter component by component, in Kafka's order and with Kafka's messages.
fn check(components: &[ComponentData]) -> Result<(), (ErrorCode, String)> {
    let invalid = |message: String| Err((ErrorCode::INVALID_REQUEST, message));
    let mut seen = BTreeSet::new();
    for component in components {
        let entity_type = component.entity_type.as_str();
        if entity_type.is_empty() {
            return invalid("Invalid empty entity type.".to_string());
        }
        if seen.contains(entity_type) {
            return invalid(format!("Entity type {entity_type} cannot appear more than once in the filter."));
        }
        if !ENTITY_TYPES.contains(&entity_type) {
            return Err((ErrorCode::UNSUPPORTED_VERSION, format!("Unsupported entity type {entity_type}")));
        }
        match (component.match_type, &component.r#match) {
            (EXACT, Some(_)) | (DEFAULT | SPECIFIED, None) => {}
            (EXACT, None) => {
                return invalid(
                    "Request specified MATCH_TYPE_EXACT, but set match string to null.".to_string(),
                );
            }
            (DEFAULT, Some(_)) => {
                return invalid(
                    "Request specified MATCH_TYPE_DEFAULT, but also specified a match string.".to_string(),
                );
            }
            (SPECIFIED, Some(_)) => {
                return invalid(
                    "Request specified MATCH_TYPE_SPECIFIED, but also specified a match string.".to_string(),
                );
            }
            (other, _) => return invalid(format!("Unknown match type {other}")),
        }
        seen.insert(entity_type);
    }
    if seen.contains(IP) && seen.len() > 1 {
        return invalid(
            "Invalid entity filter component combination. IP filter component should not be used with user or \
             clientId filter component."
                .to_string(),
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn filters_that_make_no_sense_are_refused() {
        let check = |components: &[(&str, i8, Option<&str>)]| {
            let component = |(entity_type, match_type, text): &(&str, i8, Option<&str>)| ComponentData {
                entity_type: (*entity_type).to_string(),
                match_type: *match_type,
                r#match: text.map(str::to_string),
                ..ComponentData::default()
            };
            check(&components.iter().map(component).collect::<Vec<_>>()).map_err(|(code, _)| code)
        };
        assert_eq!(check(&[]), Ok(()));
        assert_eq!(check(&[("user", EXACT, Some("u")), ("client-id", DEFAULT, None)]), Ok(()));
        assert_eq!(check(&[("ip", SPECIFIED, None)]), Ok(()));
        for nonsense in [
            &[("", SPECIFIED, None)][..],
            &[("user", EXACT, None)],
            &[("user", DEFAULT, Some("u"))],
            &[("user", SPECIFIED, Some("u"))],
            &[("user", 3, None)],
            &[("user", SPECIFIED, None), ("user", DEFAULT, None)],
            &[("user", SPECIFIED, None), ("ip", SPECIFIED, None)],
        ] {
            assert_eq!(check(nonsense), Err(ErrorCode::INVALID_REQUEST), "{nonsense:?}");
        }
        assert_eq!(check(&[("colour", SPECIFIED, None)]), Err(ErrorCode::UNSUPPORTED_VERSION));
    }
}

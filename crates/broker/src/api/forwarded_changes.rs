//! Logs who asked for a change that the controller has accepted. Every broker logs the change itself, but only the one that
//! forwarded the request knows the client.

use weir_budget::Holder;
use weir_protocol::messages::*;
use weir_protocol::wire::{DecodeError, Reader};

use super::request::{Request, SMALL_WORK_BYTES};
use crate::telemetry::audit::{Caller, audit};

/// The memory that a forwarded admin request or its response may take when decoded, for each encoded byte.
const DECODE_FACTOR: usize = 32;

/// Logs one resource that the controller has changed for `request`.
pub(super) fn log(request: &Request, resource: &str) {
    let (caller, api) = (Caller::of(&request.connection), request.api.name());
    audit!(Some(&caller), "the controller accepted a change", api, resource);
}

/// Logs the changes that the controller's `response` reports, for a request whose body is not decoded.
pub(super) fn log_response(request: &Request, response: &[u8]) {
    let decode_and_log = match request.api {
        ApiKey::DeleteTopics => deleted_topics,
        ApiKey::CreateAcls => created_acls,
        ApiKey::DeleteAcls => deleted_acls,
        ApiKey::AlterClientQuotas => quotas,
        ApiKey::AlterUserScramCredentials => credentials,
        _ => return,
    };
    let limits = [request.body(), response].map(|bytes| DECODE_FACTOR * bytes.len());
    // Do not wait for the memory needed to log the forwarded request's changes, because its response already holds a memory
    // lease.
    let bytes = limits.iter().sum::<usize>().saturating_sub(SMALL_WORK_BYTES) as u64;
    let holder = Holder::new(request.api.name(), request.connection.id);
    let lease = (bytes > 0).then(|| request.broker.memory.budgets.work.try_lease(bytes, holder)).transpose();
    let (mut asked, mut response) =
        (Reader::new(request.body(), limits[0]), Reader::new(response, limits[1]));
    if lease.is_err() || decode_and_log(request, &mut asked, &mut response).is_err() {
        let (caller, api) = (Caller::of(&request.connection), request.api.name());
        audit!(Some(&caller), "forwarded a change whose result is too large to log", api);
    }
}

type Logged = Result<(), DecodeError>;

fn deleted_topics(request: &Request, _: &mut Reader<'_>, response: &mut Reader<'_>) -> Logged {
    let results = DeleteTopicsResponse::decode(response, request.version)?.responses;
    for topic in results.into_iter().filter(|it| it.error_code.is_ok()) {
        log(request, &topic.name.unwrap_or_else(|| topic.topic_id.to_string()));
    }
    Ok(())
}

fn created_acls(request: &Request, asked: &mut Reader<'_>, response: &mut Reader<'_>) -> Logged {
    let acls = CreateAclsRequest::decode(asked, request.version)?.creations;
    let results = CreateAclsResponse::decode(response, request.version)?.results;
    for (acl, _) in acls.iter().zip(results).filter(|(_, result)| result.error_code.is_ok()) {
        log(request, &format!("{} on {}", acl.principal, acl.resource_name));
    }
    Ok(())
}

fn deleted_acls(request: &Request, _: &mut Reader<'_>, response: &mut Reader<'_>) -> Logged {
    let filters = DeleteAclsResponse::decode(response, request.version)?.filter_results;
    for acl in filters.iter().flat_map(|it| &it.matching_acls).filter(|it| it.error_code.is_ok()) {
        log(request, &format!("{} on {}", acl.principal, acl.resource_name));
    }
    Ok(())
}

fn quotas(request: &Request, asked: &mut Reader<'_>, response: &mut Reader<'_>) -> Logged {
    if AlterClientQuotasRequest::decode(asked, request.version)?.validate_only {
        return Ok(());
    }
    let results = AlterClientQuotasResponse::decode(response, request.version)?.entries;
    for result in results.iter().filter(|it| it.error_code.is_ok()) {
        let parts = (result.entity.iter())
            .map(|it| format!("{}={}", it.entity_type, it.entity_name.as_deref().unwrap_or("<default>")));
        log(request, &Vec::from_iter(parts).join(","));
    }
    Ok(())
}

fn credentials(request: &Request, _: &mut Reader<'_>, response: &mut Reader<'_>) -> Logged {
    let results = AlterUserScramCredentialsResponse::decode(response, request.version)?.results;
    results.iter().filter(|it| it.error_code.is_ok()).for_each(|it| log(request, &it.user));
    Ok(())
}

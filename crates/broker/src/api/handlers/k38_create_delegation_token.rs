//! CreateDelegationToken: a token for the client, or for another owner (KIP-373).

use weir_metadata::acl::{Operation, Resource};
use weir_protocol::messages::{
    CreateDelegationTokenRequest, CreateDelegationTokenResponse, DelegationTokenRecord, ErrorCode,
};
use weir_protocol::wire::MAX_STRING_BYTES;

use crate::api::outcome::Responded;
use crate::api::request::Request;
use crate::api::{forward, tokens};
use crate::broker::{Role, StandaloneRole};
use crate::cluster::errors::controller_code;
use crate::cluster::random_uuid;
use crate::runtime::now_ms;

const FIRST_WITH_REQUESTER: i16 = 3;
/// How many copies of a principal are made while the token is written to the metadata.
const COPIES: usize = 6;

pub(crate) async fn handle(mut request: Request) -> Responded {
    let asked = request.decode(CreateDelegationTokenRequest::decode)?;
    let requester = request.connection.principal().to_string();
    let owner = match asked.owner_principal_name.as_ref().filter(|name| !name.is_empty()) {
        Some(name) => format!("{}:{name}", asked.owner_principal_type.as_deref().unwrap_or_default()),
        None => requester.clone(),
    };
    let names = asked.renewers.iter().map(|it| &it.principal_name).chain([&owner, &requester]);
    let size_bytes: usize = names.map(|name| 48 + name.len()).sum();
    request.lease_more(COPIES * size_bytes).await?;
    let mut response = CreateDelegationTokenResponse {
        issue_timestamp_ms: -1,
        expiry_timestamp_ms: -1,
        max_timestamp_ms: -1,
        ..Default::default()
    };
    (response.principal_type, response.principal_name) = tokens::split(&owner);
    if request.version >= FIRST_WITH_REQUESTER {
        (response.token_requester_principal_type, response.token_requester_principal_name) =
            tokens::split(&requester);
    }
    let token = DelegationTokenRecord { owner, requester, ..Default::default() };
    let created = match (check(&request, &asked, &token, size_bytes), request.broker.role.clone()) {
        (Err(code), _) => Err(code),
        (Ok(()), Role::Standalone(role)) => create(&mut request, &role, &asked, token).await,
        (Ok(()), Role::Member(role)) => {
            let envelope = forward::envelope(&request, |out| asked.encode(out, request.version))?;
            match forward::exchange(&mut request, &role.cluster, envelope).await? {
                Ok(body) => return forward::relay(&request, &body).await,
                Err(refusal) => Err(refusal.code),
            }
        }
    };
    match created {
        Ok((hmac, token)) => {
            (response.hmac, response.token_id) = (hmac, token.token_id);
            response.issue_timestamp_ms = token.issue_timestamp;
            response.expiry_timestamp_ms = token.expiration_timestamp;
            response.max_timestamp_ms = token.max_timestamp;
        }
        Err(code) => response.error_code = code,
    }
    Ok(Some(request.respond(|w| response.encode(w, request.version)).await?))
}

/// The checks that the broker makes in both roles. `size_bytes` is the size of the token's principals.
fn check(
    request: &Request,
    asked: &CreateDelegationTokenRequest,
    token: &DelegationTokenRecord,
    size_bytes: usize,
) -> Result<(), ErrorCode> {
    let access = request.access();
    tokens::check_allowed(request)?;
    if token.owner != token.requester {
        access.check(Operation::CreateTokens, Resource::User(&token.owner))?;
    }
    if asked.renewers.iter().any(|it| it.principal_type != "User") {
        Err(ErrorCode::INVALID_PRINCIPAL_TYPE)
    } else if size_bytes > MAX_STRING_BYTES {
        Err(ErrorCode::INVALID_REQUEST)
    } else {
        Ok(())
    }
}

/// Completes and stores `token` on a standalone server. Returns its HMAC with it.
async fn create(
    request: &mut Request,
    role: &StandaloneRole,
    asked: &CreateDelegationTokenRequest,
    token: DelegationTokenRecord,
) -> Result<(Vec<u8>, DelegationTokenRecord), ErrorCode> {
    let token = DelegationTokenRecord {
        renewers: asked.renewers.iter().map(|it| format!("User:{}", it.principal_name)).collect(),
        issue_timestamp: now_ms(),
        token_id: random_uuid().to_string(),
        ..token
    };
    let (hmac, lifetime_ms) = (tokens::key(&request.broker)?.hmac(&token.token_id), asked.max_lifetime_ms);
    let stored = request.command(&role.controller, move |it| it.create_token(token, lifetime_ms)).await;
    stored.map_err(|error| controller_code(&error))?.map(|token| (hmac, token))
}

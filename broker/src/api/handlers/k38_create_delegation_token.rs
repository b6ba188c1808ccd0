//! CreateDelegationToken: a token for the client, or for another owner (KIP-373).

use std::sync::Arc;

use weir_metadata::acl::{Operation, Resource};
use weir_protocol::messages::{CreateDelegationTokenRequest, DelegationTokenRecord, ErrorCode};
use weir_protocol::wire::MAX_STRING_BYTES;

use crate::api::denied::Responded;
use crate::api::request::Request;
use crate::api::tokens;
use crate::broker::StandaloneRole;
use crate::cluster::errors::controller_code;
use crate::cluster::random_uuid;
use crate::runtime::now_ms;

const FIRST_WITH_REQUESTER: i16 = 3;
/// How many copies of a principal are made while the token is written to the metadata.
const COPIES: usize = 6;

pub(crate) async fn handle(mut request: Request, role: Arc<StandaloneRole>) -> Responded {
    let asked = request.decode(CreateDelegationTokenRequest::decode)?;
    let (broker, access, requester) =
        (Arc::clone(&request.broker), request.access(), request.connection.principal().to_string());
    let owner = match asked.owner_principal_name.filter(|name| !name.is_empty()) {
        Some(name) => format!("{}:{name}", asked.owner_principal_type.unwrap_or_default()),
        None => requester.clone(),
    };
    let names = asked.renewers.iter().map(|it| &it.principal_name).chain([&owner, &requester]);
    let size_bytes: usize = names.map(|name| 48 + name.len()).sum();
    request.lease_more(COPIES * size_bytes).await?;
    let mut response = tokens::no_token();
    (response.principal_type, response.principal_name) = tokens::split(&owner);
    if request.version >= FIRST_WITH_REQUESTER {
        (response.token_requester_principal_type, response.token_requester_principal_name) =
            tokens::split(&requester);
    }
    let created = async {
        tokens::check_allowed(&request)?;
        if owner != requester {
            access.check(Operation::CreateTokens, Resource::User(&owner))?;
        }
        if asked.renewers.iter().any(|it| it.principal_type != "User") {
            return Err(ErrorCode::INVALID_PRINCIPAL_TYPE);
        } else if size_bytes > MAX_STRING_BYTES {
            return Err(ErrorCode::INVALID_REQUEST);
        }
        let key = tokens::key(&broker)?;
        let renewers = asked.renewers.iter().map(|it| format!("User:{}", it.principal_name)).collect();
        let token = DelegationTokenRecord {
            owner,
            requester,
            renewers,
            issue_timestamp: now_ms(),
            token_id: random_uuid().to_string(),
            ..Default::default()
        };
        let lifetime_ms = asked.max_lifetime_ms;
        let stored = request.command(&role.controller, move |it| it.create_token(token, lifetime_ms)).await;
        stored.map_err(|error| controller_code(&error))?.map(|token| (key.hmac(&token.token_id), token))
    };
    match created.await {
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

//! DescribeDelegationToken: the tokens that the client owns, has requested, renews or may describe.

use std::sync::Arc;

use weir_metadata::acl::{Operation, Resource};
use weir_protocol::messages::k41_describe_delegation_token::*;
use weir_protocol::messages::{DelegationTokenRecord, ErrorCode};
use weir_protocol::wire::{Sink, put_array_len, put_empty_tags, put_i32};

use crate::api::outcome::Responded;
use crate::api::request::Request;
use crate::api::response::Part;
use crate::api::tokens::{self, split};

const FIRST_WITH_REQUESTER: i16 = 3;

pub(crate) async fn handle(mut request: Request) -> Responded {
    let asked = request.decode(DescribeDelegationTokenRequest::decode)?;
    let (broker, access, version) = (Arc::clone(&request.broker), request.access(), request.version);
    let key = match tokens::check_allowed(&request).and_then(|()| tokens::key(&broker)) {
        Ok(key) => key,
        Err(error_code) => {
            let response = DescribeDelegationTokenResponse { error_code, ..Default::default() };
            return Ok(Some(request.respond(|w| response.encode(w, version)).await?));
        }
    };
    request.lease_more(2 * size_of::<usize>() * broker.image().security().tokens().len()).await?;
    let mut owners: Option<Vec<String>> = asked
        .owners
        .map(|all| all.into_iter().map(|it| it.principal_type + ":" + &it.principal_name).collect());
    owners.iter_mut().for_each(|owners| owners.sort_unstable());
    let principal = request.connection.principal().to_string();
    let is_shown = |token: &DelegationTokenRecord| {
        let parties = || [&token.owner, &token.requester].into_iter().chain(&token.renewers);
        owners.as_ref().is_none_or(|owners| parties().any(|it| owners.binary_search(it).is_ok()))
            && (parties().any(|it| *it == principal)
                || access.allows(Operation::Describe, Resource::DelegationToken(&token.token_id))
                || access.allows(Operation::DescribeTokens, Resource::User(&token.owner)))
    };
    let shown: Vec<_> =
        broker.image().security().tokens().values().filter(|it| is_shown(it)).cloned().collect();
    let flexible = request.api.is_flexible(version);
    let encode = |part, w: &mut dyn Sink| match part {
        Part::Head => {
            w.put_error(ErrorCode::NONE.0);
            put_array_len(w, flexible, Some(shown.len()))
        }
        Part::Item(index) => {
            described(&shown[index], key.hmac(&shown[index].token_id), version).encode(w, version)
        }
        Part::Tail => {
            put_i32(w, 0);
            if flexible {
                put_empty_tags(w);
            }
            Ok(())
        }
    };
    Ok(Some(request.respond_with_items(shown.len(), encode).await?))
}

fn described(token: &DelegationTokenRecord, hmac: Vec<u8>, version: i16) -> DescribedDelegationToken {
    let renewer = |(principal_type, principal_name)| DescribedDelegationTokenRenewer {
        principal_type,
        principal_name,
        ..Default::default()
    };
    let mut it = DescribedDelegationToken {
        issue_timestamp: token.issue_timestamp,
        expiry_timestamp: token.expiration_timestamp,
        max_timestamp: token.max_timestamp,
        token_id: token.token_id.clone(),
        hmac,
        renewers: token.renewers.iter().map(|it| renewer(split(it))).collect(),
        ..Default::default()
    };
    (it.principal_type, it.principal_name) = split(&token.owner);
    if version >= FIRST_WITH_REQUESTER {
        (it.token_requester_principal_type, it.token_requester_principal_name) = split(&token.requester);
    }
    it
}

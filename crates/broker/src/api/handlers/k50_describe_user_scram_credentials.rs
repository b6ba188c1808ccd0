//! DescribeUserScramCredentials: the mechanisms and iteration counts of SCRAM users, never their keys.

use std::collections::BTreeMap;

use weir_protocol::messages::{
    CredentialInfo, DescribeUserScramCredentialsRequest, DescribeUserScramCredentialsResponse,
    DescribeUserScramCredentialsResult, ErrorCode,
};

use crate::api::error::ConnectionError;
use crate::api::request::Request;
use crate::api::response::Response;

/// The memory for one user's result, excluding the name and a message that repeats it.
const USER_BYTES: usize = size_of::<DescribeUserScramCredentialsResult>() + 320;

/// Describes the SCRAM credentials of the users that the request names, or of all users if it names none.
pub(crate) async fn handle(mut request: Request) -> Result<Option<Response>, ConnectionError> {
    let asked = request.decode(DescribeUserScramCredentialsRequest::decode)?;
    let named = asked.users.as_deref().unwrap_or_default();
    let credentials = request.broker.image().security().credentials().clone();
    let names = || {
        let all = credentials.keys().filter(|_| named.is_empty()).map(|(_, name)| name);
        all.chain(named.iter().map(|user| &user.name))
    };
    let bytes = names().map(|name| USER_BYTES + 2 * name.len()).sum();
    request.lease_more(bytes).await?;
    let mut is_repeated: BTreeMap<&String, bool> = BTreeMap::new();
    for name in names() {
        is_repeated.entry(name).and_modify(|it| *it = !named.is_empty()).or_default();
    }
    let result = |(user, is_repeated): (&String, bool)| {
        let stored = [1, 2].into_iter().filter_map(|mechanism| credentials.get(&(mechanism, user.clone())));
        let infos = stored.map(|it| CredentialInfo {
            mechanism: it.mechanism,
            iterations: it.iterations,
            ..Default::default()
        });
        let credential_infos: Vec<_> = infos.filter(|_| !is_repeated).collect();
        let (error_code, reason) = match (is_repeated, credential_infos.is_empty()) {
            (true, _) => (
                ErrorCode::DUPLICATE_RESOURCE,
                Some("Cannot describe SCRAM credentials for the same user twice in a single request"),
            ),
            (_, true) => (
                ErrorCode::RESOURCE_NOT_FOUND,
                Some("Attempt to describe a user credential that does not exist"),
            ),
            _ => (ErrorCode::NONE, None),
        };
        let mut result = DescribeUserScramCredentialsResult {
            user: user.clone(),
            error_code,
            credential_infos,
            ..Default::default()
        };
        if let Some(reason) = reason {
            result.error_message = Some(format!("{reason}: {user}"));
        }
        result
    };
    let results = is_repeated.into_iter().map(result).collect();
    let response = DescribeUserScramCredentialsResponse { results, ..Default::default() };
    Ok(Some(request.respond(|w| response.encode(w, request.version)).await?))
}

//! AlterUserScramCredentials: creates, replaces and deletes the passwords of SCRAM users.

use std::collections::BTreeSet;
use std::sync::Arc;

use weir_protocol::messages::{
    AlterUserScramCredentialsRequest, AlterUserScramCredentialsResponse, AlterUserScramCredentialsResult,
    ErrorCode,
};

use crate::api::error::ConnectionError;
use crate::api::request::Request;
use crate::api::response::Response;
use crate::broker::StandaloneRole;
use crate::cluster::errors::controller_code;
use crate::security::sasl::scram_keys;

/// The memory for one change as a record, in the controller's working image and as a result, excluding copies of
/// its name and salt.
const CHANGE_BYTES: usize = 1536;
const COPIES: usize = 5;

pub(crate) async fn handle(
    mut request: Request,
    role: Arc<StandaloneRole>,
) -> Result<Option<Response>, ConnectionError> {
    let asked = request.decode(AlterUserScramCredentialsRequest::decode)?;
    let salts: usize = asked.upsertions.iter().map(|it| it.salt.len()).sum();
    request
        .lease_more(
            users(&asked).map(|user| CHANGE_BYTES + COPIES * user.len()).sum::<usize>() + COPIES * salts,
        )
        .await?;
    let asked = request.share(asked);
    let shared = asked.clone();
    let altered = request
        .command(&role.controller, move |controller| controller.alter_scram_credentials(&shared, scram_keys))
        .await;
    let response =
        altered.unwrap_or_else(|error| refuse_all(&asked, controller_code(&error), &error.to_string()));
    Ok(Some(request.respond(|w| response.encode(w, request.version)).await?))
}

fn users(asked: &AlterUserScramCredentialsRequest) -> impl Iterator<Item = &String> {
    asked.deletions.iter().map(|it| &it.name).chain(asked.upsertions.iter().map(|it| &it.name))
}

fn refuse_all(
    asked: &AlterUserScramCredentialsRequest,
    error_code: ErrorCode,
    message: &str,
) -> AlterUserScramCredentialsResponse {
    let refused = |user: &String| AlterUserScramCredentialsResult {
        user: user.clone(),
        error_code,
        error_message: Some(message.to_owned()),
        ..Default::default()
    };
    let results = users(asked).collect::<BTreeSet<_>>().into_iter().map(refused).collect();
    AlterUserScramCredentialsResponse { results, ..Default::default() }
}

//! AlterUserScramCredentials: creates, replaces and deletes SCRAM credentials.

use std::collections::BTreeMap;

use weir_protocol::messages::{
    AlterUserScramCredentialsRequest, AlterUserScramCredentialsResponse, AlterUserScramCredentialsResult,
    ErrorCode, RemoveUserScramCredentialRecord, ScramCredentialDeletion, ScramCredentialUpsertion,
    UserScramCredentialRecord,
};

use super::batch::Batch;
use super::{ApiError, Controller, ControllerResult};
use crate::record_frame::MetadataRecord;

/// The longest user name and salt, so that every login fits in a small message.
const MAX_BYTES: usize = 1024;

/// Derives `StoredKey` and `ServerKey` from a mechanism's number and a salted password.
pub type ScramKeys = fn(i8, &[u8]) -> Option<(Vec<u8>, Vec<u8>)>;

impl Controller<'_> {
    /// Handles AlterUserScramCredentials. The response has one result per user, and a user may be named only
    /// once.
    pub fn alter_scram_credentials(
        &self,
        request: &AlterUserScramCredentialsRequest,
        keys: ScramKeys,
    ) -> ControllerResult<AlterUserScramCredentialsResponse> {
        let deletions = request.deletions.iter().map(|it| (it.name.as_str(), self.scram_deletion(it)));
        let upsertions = request.upsertions.iter().map(|it| (it.name.as_str(), upsertion(it, keys)));
        let mut changes: BTreeMap<&str, Result<MetadataRecord, ApiError>> = BTreeMap::new();
        for (user, change) in deletions.chain(upsertions) {
            let twice = "A user credential cannot be altered twice in the same request";
            match changes.get(user) {
                None => changes.insert(user, change),
                Some(Ok(_)) => changes.insert(user, Err(ApiError::new(ErrorCode::DUPLICATE_RESOURCE, twice))),
                Some(Err(_)) => None,
            };
        }
        let mut batch = Batch::new(self);
        let result = |(user, change): (&str, Result<MetadataRecord, ApiError>)| {
            let (error_code, error_message) =
                ApiError::parts(change.and_then(|record| batch.accept(vec![record])));
            AlterUserScramCredentialsResult {
                user: user.to_owned(),
                error_code,
                error_message,
                ..Default::default()
            }
        };
        let results = changes.into_iter().map(result).collect();
        batch.finish(AlterUserScramCredentialsResponse { results, ..Default::default() }, false)
    }

    fn scram_deletion(&self, deletion: &ScramCredentialDeletion) -> Result<MetadataRecord, ApiError> {
        let (name, mechanism) = (deletion.name.clone(), deletion.mechanism);
        check_key(&name, mechanism)?;
        if !self.image.security().credentials().contains_key(&(mechanism, name.clone())) {
            let message = "Attempt to delete a user credential that does not exist";
            return Err(ApiError::new(ErrorCode::RESOURCE_NOT_FOUND, message));
        }
        Ok(RemoveUserScramCredentialRecord { name, mechanism, ..Default::default() }.into())
    }
}

fn upsertion(upsertion: &ScramCredentialUpsertion, keys: ScramKeys) -> Result<MetadataRecord, ApiError> {
    let ScramCredentialUpsertion { name, mechanism, iterations, salt, salted_password, .. } = upsertion;
    check_key(name, *mechanism)?;
    match *iterations {
        ..4096 => return Err(unacceptable("Too few iterations")),
        16385.. => return Err(unacceptable("Too many iterations")),
        _ if name.len().max(salt.len()) > MAX_BYTES => {
            return Err(unacceptable(&format!("Username and salt must not exceed {MAX_BYTES} bytes")));
        }
        _ if salted_password.is_empty() => return Err(unacceptable("Salted password must not be empty")),
        _ => {}
    }
    let (stored_key, server_key) = keys(*mechanism, salted_password).ok_or_else(unknown_mechanism)?;
    let (name, mechanism, salt, iterations) = (name.clone(), *mechanism, salt.clone(), *iterations);
    Ok(UserScramCredentialRecord {
        name,
        mechanism,
        salt,
        stored_key,
        server_key,
        iterations,
        ..Default::default()
    }
    .into())
}

fn check_key(name: &str, mechanism: i8) -> Result<(), ApiError> {
    match mechanism {
        _ if name.is_empty() => Err(unacceptable("Username must not be empty")),
        1 | 2 => Ok(()),
        _ => Err(unknown_mechanism()),
    }
}

fn unacceptable(message: &str) -> ApiError {
    ApiError::new(ErrorCode::UNACCEPTABLE_CREDENTIAL, message)
}

fn unknown_mechanism() -> ApiError {
    ApiError::new(ErrorCode::UNSUPPORTED_SASL_MECHANISM, "Unknown SCRAM mechanism")
}

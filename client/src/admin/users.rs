//! SCRAM users: describing, setting and deleting their credentials.

use std::collections::BTreeMap;
use std::fmt;

use weir_net::sasl::scram::{self, Hash};
use weir_net::sasl::{Mechanism, Secret};
use weir_protocol::messages::{
    AlterUserScramCredentialsRequest, DescribeUserScramCredentialsRequest, ScramCredentialDeletion,
    ScramCredentialUpsertion, UserName,
};

use super::{Admin, check, entry};
use crate::{Error, Result};

/// A SCRAM mechanism. A user has at most one credential per mechanism.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum ScramMechanism {
    /// SCRAM-SHA-256.
    Sha256,
    /// SCRAM-SHA-512.
    Sha512,
}

impl ScramMechanism {
    fn hash(self) -> Hash {
        match self {
            Self::Sha256 => Hash::Sha256,
            Self::Sha512 => Hash::Sha512,
        }
    }
}

impl fmt::Display for ScramMechanism {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(Mechanism::Scram(self.hash()).name())
    }
}

/// The iteration count of each of a user's credentials.
pub type ScramCredentials = BTreeMap<ScramMechanism, u32>;

/// A password to set for a user. Only a salted hash of it is sent.
#[derive(Debug, Clone)]
pub struct ScramPassword {
    user: String,
    mechanism: ScramMechanism,
    password: Secret,
    iterations: u32,
}

impl ScramPassword {
    /// A password for `user` that is hashed with 4096 iterations.
    pub fn new(user: impl Into<String>, mechanism: ScramMechanism, password: impl Into<String>) -> Self {
        Self {
            user: user.into(),
            mechanism,
            password: password.into().into(),
            iterations: *scram::ITERATIONS.start(),
        }
    }

    /// Sets the iteration count, which must be from 4096 to 16384.
    #[must_use]
    pub fn iterations(self, iterations: u32) -> Self {
        Self { iterations, ..self }
    }

    /// The request that sets the password, with a new random salt.
    #[doc(hidden)]
    pub fn request(&self) -> Result<AlterUserScramCredentialsRequest> {
        let (hash, iterations, password) = (self.mechanism.hash(), self.iterations, self.password.expose());
        if !scram::ITERATIONS.contains(&iterations) {
            return Err(Error::Usage(format!(
                "{iterations} SCRAM iterations are outside the range {:?}",
                scram::ITERATIONS
            )));
        }
        if password.is_empty() {
            return Err(Error::Usage("the password is empty".to_owned()));
        }
        let salt = scram::random_text().map_err(|error| Error::Usage(error.to_string()))?.into_bytes();
        let upsertion = ScramCredentialUpsertion {
            name: self.user.clone(),
            mechanism: hash as i8,
            iterations: iterations as i32,
            salted_password: hash.salted_password(password.as_bytes(), &salt, iterations),
            salt,
            ..Default::default()
        };
        Ok(AlterUserScramCredentialsRequest { upsertions: vec![upsertion], ..Default::default() })
    }
}

impl Admin {
    /// All SCRAM users. It needs Kafka 2.7.
    pub async fn list_scram_users(&self) -> Result<BTreeMap<String, ScramCredentials>> {
        self.scram_users("listing SCRAM users", None).await
    }

    /// The SCRAM credentials of a user.
    ///
    /// # Errors
    /// `RESOURCE_NOT_FOUND` if there are none.
    pub async fn describe_scram_user(&self, user: &str) -> Result<ScramCredentials> {
        let context = &format!("describing user {user:?}");
        entry(context, self.scram_users(context, Some(user)).await?.into_values())
    }

    async fn scram_users(
        &self,
        context: &str,
        user: Option<&str>,
    ) -> Result<BTreeMap<String, ScramCredentials>> {
        let users = user.map(|name| vec![UserName { name: name.to_owned(), ..Default::default() }]);
        let request = DescribeUserScramCredentialsRequest { users, ..Default::default() };
        let response = self.retry(context, || self.cluster.call_any(|_| request.clone())).await?;
        check(context, response.error_code, response.error_message)?;
        let mut users = BTreeMap::new();
        for result in response.results {
            check(context, result.error_code, result.error_message)?;
            let credentials = result.credential_infos.iter().filter_map(|info| {
                let known = [ScramMechanism::Sha256, ScramMechanism::Sha512];
                Some((
                    known.into_iter().find(|it| it.hash() as i8 == info.mechanism)?,
                    info.iterations.unsigned_abs(),
                ))
            });
            users.insert(result.user, credentials.collect());
        }
        Ok(users)
    }

    /// Creates or replaces a user's credential for one mechanism. Open connections stay authenticated.
    pub async fn set_scram_password(&self, password: &ScramPassword) -> Result<()> {
        self.alter_scram(&format!("setting the password of user {:?}", password.user), &password.request()?)
            .await
    }

    /// Deletes a user's credential for one mechanism. Open connections stay authenticated.
    ///
    /// # Errors
    /// `RESOURCE_NOT_FOUND` if there is none.
    pub async fn delete_scram_password(&self, user: &str, mechanism: ScramMechanism) -> Result<()> {
        let deletion = ScramCredentialDeletion {
            name: user.to_owned(),
            mechanism: mechanism.hash() as i8,
            ..Default::default()
        };
        let request = AlterUserScramCredentialsRequest { deletions: vec![deletion], ..Default::default() };
        self.alter_scram(&format!("deleting the {mechanism} credential of user {user:?}"), &request).await
    }

    async fn alter_scram(&self, context: &str, request: &AlterUserScramCredentialsRequest) -> Result<()> {
        let attempt = || async {
            let result = entry(context, self.cluster.call_any(|_| request.clone()).await?.results)?;
            check(context, result.error_code, result.error_message)
        };
        self.retry(context, attempt).await
    }
}

//! `weir user create --offline`: writes credentials into the log directory of a stopped server.

use std::path::Path;

use weir_client::ScramPassword;
use weir_metadata::properties::BrokerConfig;

/// The configuration that `weir server FILE` would have. Its warnings precede the prompt for a password.
#[cfg(feature = "broker")]
pub(super) fn load(file: &Path) -> Result<BrokerConfig, String> {
    weir_broker::restrict_umask();
    let (loaded, environment) = crate::properties::PropertyArguments::of(file).load()?;
    super::warn_of(&environment);
    super::warn_of(weir_broker::ownership_warnings(&loaded.config));
    Ok(loaded.config)
}

#[cfg(feature = "broker")]
pub(super) fn set_passwords(
    config: &BrokerConfig,
    passwords: impl Iterator<Item = ScramPassword>,
) -> Result<(), String> {
    // Build one request per SCRAM mechanism, because an AlterUserScramCredentials request may name a user only once.
    let requests: Vec<_> =
        passwords.map(|it| it.request()).collect::<Result<_, _>>().map_err(|error| error.to_string())?;
    let results = weir_broker::alter_scram_credentials_offline(config, &requests);
    let results = results.map_err(|error| config.written().hide(&error.to_string()))?;
    match results.iter().find(|result| !result.error_code.is_ok()) {
        Some(it) => Err(format!("user {:?}: {}", it.user, it.error_message.as_deref().unwrap_or_default())),
        None => Ok(()),
    }
}

#[cfg(not(feature = "broker"))]
const UNAVAILABLE: &str = "--offline is not available: this binary was built without the broker";

#[cfg(not(feature = "broker"))]
pub(super) fn load(_: &Path) -> Result<BrokerConfig, String> {
    Err(UNAVAILABLE.to_owned())
}

#[cfg(not(feature = "broker"))]
pub(super) fn set_passwords(_: &BrokerConfig, _: impl Iterator<Item = ScramPassword>) -> Result<(), String> {
    Err(UNAVAILABLE.to_owned())
}

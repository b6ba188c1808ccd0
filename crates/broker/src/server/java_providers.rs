//! Launches the JVM of the config providers that weir does not implement itself.

use std::time::{Duration, Instant};

use weir_jvm::{Installation, Launch, Program, ProvidedValues, ProviderQuery};
use weir_metadata::properties::{Key, PropertySet, Scope, Value, keys, lookup};

use super::children;
use crate::telemetry::advice::INSTALL_JAVA;

const NEEDS_JVM: &str = "a JVM with Kafka's jars is needed";
/// Part of the error for a directory of jars that may be on a disk that is not mounted yet.
const UNREADABLE_LIBS: &str = "which cannot be read";
const INVALID_SETTING: &str = "a setting of the providers' JVM is invalid";

/// Whether `message`, which includes an error of [`query_java_providers`], names a fault that only the operator can repair.
/// Any other failure may pass, because a provider may ask a server that is down for a while.
pub fn is_provider_misconfigured(message: &str) -> bool {
    weir_jvm::names_unusable_class(message)
        || message.contains(INVALID_SETTING)
        || (message.contains(NEEDS_JVM) && !message.contains(UNREADABLE_LIBS))
}

/// Runs config providers in a JVM, and blocks until it has exited. `written` has the JVM's settings, and need not be valid
/// otherwise, because it may still hold references. The result has an entry for each query.
///
/// # Errors
/// There is no JVM, or it has failed as a whole.
pub fn query_java_providers(
    written: &PropertySet,
    queries: &[ProviderQuery],
) -> Result<Vec<Result<ProvidedValues, String>>, String> {
    let libs = written.get(keys::KAFKA_LIBS.name).map(|it| it.value.trim());
    let installation = Installation::find(libs).map_err(|reason| {
        let classes = Vec::from_iter(queries.iter().map(|it| it.class.as_str())).join(", ");
        format!("{NEEDS_JVM} to run {classes}: {reason}{INSTALL_JAVA}")
    })?;
    let (heap, timeout) = (keys::KAFKA_PROVIDER_HEAP_BYTES, keys::KAFKA_PROVIDER_TIMEOUT_MS);
    let (heap_name, timeout_name) = (heap.name, timeout.name);
    let mut launch = Launch::new(installation, Program::ConfigProviders, (number(written, heap)?, heap_name));
    children::configure(&mut launch, written, false);
    launch.timeout = Duration::from_millis(number(written, timeout)?);
    let parameters = queries.iter().flat_map(|it| &it.parameters);
    launch.secrets.extend(parameters.filter(|(name, _)| children::is_secret(name)).map(|it| it.1.clone()));
    let began = Instant::now();
    let results = weir_jvm::query_providers(launch, timeout_name, queries)?;
    tracing::info!(
        milliseconds = began.elapsed().as_millis() as u64,
        "the config providers' JVM has finished"
    );
    Ok(results)
}

fn number(written: &PropertySet, key: Key<i64>) -> Result<u64, String> {
    let row = lookup(Scope::Broker, key.name);
    let value = match row.zip(written.get(key.name)) {
        Some((row, setting)) => {
            Some(row.parse(&setting.value).map_err(|it| written.hide(&format!("{INVALID_SETTING}: {it}")))?)
        }
        None => row.and_then(|row| row.default_value()),
    };
    match value {
        Some(Value::Long(number)) => Ok(number.unsigned_abs()),
        _ => panic!("{} does not fit its row", key.name),
    }
}

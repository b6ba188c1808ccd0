//! Starts the TLS listeners and keeps their certificates current.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use weir_metadata::properties::BrokerConfig;

use super::directories::is_first_start;
use super::error::ServerError;
use crate::broker::Broker;
use crate::plan::{Layout, Memory};
use crate::security::tls::{Tls, check_tls};

/// How often the TLS key store and trust store files are checked for a change.
const RELOAD_EVERY: Duration = Duration::from_secs(2);

/// Checks the TLS key stores and trust stores before a log directory is created. On a later startup, dynamic configs may
/// name other stores.
pub(super) fn check_first_start(paths: &[PathBuf], config: &BrokerConfig) -> Result<(), ServerError> {
    if is_first_start(paths) { check_tls(config).map(drop).map_err(ServerError::Tls) } else { Ok(()) }
}

/// Loads the TLS key stores and trust stores named in `stored`, which is `config` with the dynamic configs applied. The
/// returned configuration refuses a dynamic change if the stores would not load with it.
pub(super) fn load(
    config: BrokerConfig,
    stored: &BrokerConfig,
    layout: &Layout,
    memory: &Memory,
) -> Result<(Option<Arc<Tls>>, BrokerConfig), ServerError> {
    let Some(budgets) = &memory.tls else { return Ok((None, config)) };
    let tls = Tls::load(stored, layout, budgets).map_err(|error| ServerError::Tls(stored.hide(&error)))?;
    let tls = Arc::new(tls);
    let checker = Arc::clone(&tls);
    Ok((
        Some(tls),
        config.with_change_check(move |current, proposed| checker.check_change(current, proposed)),
    ))
}

/// Reloads the TLS stores when their files change. Runs until it is aborted.
pub(super) async fn watch_files(broker: Arc<Broker>) {
    loop {
        reload(&broker, false).await;
        tokio::time::sleep(RELOAD_EVERY).await;
    }
}

/// Runs [`reload_credentials`] on a thread that may block.
pub(super) async fn reload(broker: &Arc<Broker>, is_forced: bool) {
    let broker = Arc::clone(broker);
    // If reloading panics, the panic is logged and the previous TLS configuration stays in use.
    let _ = tokio::task::spawn_blocking(move || reload_credentials(&broker, is_forced)).await;
}

/// Reloads the credentials of listeners and of outgoing connections whose properties or files have changed, and reports
/// their problems. With `is_forced`, the TLS stores are loaded in any case. It blocks.
pub(super) fn reload_credentials(broker: &Broker, is_forced: bool) {
    broker.role.dialers().for_each(|dialer| dialer.reload(&broker.config, is_forced));
    if let Some(tls) = &broker.security.tls {
        tls.reload(&broker.config, is_forced);
        tls.report_certificates(broker.role.dialers(), &broker.telemetry);
        tls.report_crls(&broker.telemetry);
    }
}

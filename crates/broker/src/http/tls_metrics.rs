//! The part of `/metrics` about TLS listeners.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;

use weir_jvm::Supervisor;

use super::text::{Disconnected, Kind, Page};
use crate::broker::Broker;

pub(super) async fn render(page: &mut Page, broker: &Broker) -> Result<(), Disconnected> {
    let Some(tls) = &broker.security.tls else { return Ok(()) };
    page.gauge("weir_tls_pending_handshakes", "TLS handshakes in progress", tls.acceptor.pending()).await?;
    page.family("weir_tls_handshakes", "Finished TLS handshakes", Kind::Counter).await?;
    for it in tls.listeners() {
        for (result, count) in [("ok", &it.succeeded), ("failed", &it.failed), ("stalled", &it.stalled)] {
            page.value(&[("listener", &it.listener.name), ("result", result)], count.load(Relaxed)).await?;
        }
    }
    let controller =
        broker.lifecycle.controller_process.as_ref().map(Supervisor::metrics).unwrap_or_default();
    let listener =
        broker.node.static_config.listeners().controller.iter().find(|it| it.security_protocol.uses_tls());
    let of_controller = |name: &str| Some((listener?.name.as_str(), controller.get(name)? as i64));
    let (mut expiries, mut failures) = (BTreeMap::new(), BTreeMap::new());
    for (listener, status) in tls.statuses(broker.role.dialers()) {
        expiries.extend(status.certificate.map(|it| (listener, it.first_to_expire().not_after)));
        failures.insert(listener, status.is_stale);
    }
    // On a combined node, the controller's listener has the same name as the broker's connections to it.
    if let Some((listener, seconds)) = of_controller("tls_expiry") {
        expiries.entry(listener).and_modify(|it| *it = seconds.min(*it)).or_insert(seconds);
    }
    if let Some((listener, is_stale)) = of_controller("tls_reload_failed") {
        *failures.entry(listener).or_default() |= is_stale != 0;
    }
    let help = "When the certificate of the listener or of the connections to it, or its intermediate authority, \
                expires, in seconds since 1970";
    page.family("weir_tls_certificate_expiry_timestamp_seconds", help, Kind::Gauge).await?;
    for (listener, seconds) in expiries {
        page.value(&[("listener", listener)], seconds).await?;
    }
    let help =
        "1 while changed stores do not load, and the listener or the connections to it use the previous ones";
    page.family("weir_tls_reload_failed", help, Kind::Gauge).await?;
    for (listener, is_stale) in failures {
        page.value(&[("listener", listener)], u8::from(is_stale)).await?;
    }
    Ok(())
}

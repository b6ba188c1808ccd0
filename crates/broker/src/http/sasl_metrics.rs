//! Kafka's authentication metrics, for the SASL listeners.

use super::text::{Disconnected, Kind, Page};
use crate::broker::Broker;
use crate::security::sasl::SaslListener;

type Count = fn(&SaslListener) -> u64;

const COUNTERS: [(&str, &str, Count); 6] = [
    ("successful_authentication", "SASL logins", |it| it.successes[0].get()),
    ("failed_authentication", "Failed SASL logins", |it| it.failures[0].get()),
    ("successful_reauthentication", "Successful SASL re-authentications", |it| it.successes[1].get()),
    ("failed_reauthentication", "Failed SASL re-authentications", |it| it.failures[1].get()),
    ("successful_authentication_no_reauth", "SASL logins of clients that cannot re-authenticate", |it| {
        it.without_reauthentication.get()
    }),
    ("expired_connections_killed_count", "Connections closed because their SASL session expired", |it| {
        it.expired.get()
    }),
];

pub(super) async fn render(page: &mut Page, broker: &Broker) -> Result<(), Disconnected> {
    let listeners: Vec<_> = (0..broker.network.listeners.len())
        .filter_map(|index| Some((broker.listener_name(index), broker.security.sasl.listener(index)?)))
        .collect();
    if listeners.is_empty() {
        return Ok(());
    }
    for (name, help, count) in COUNTERS {
        // A metric whose name ends in "count" is written as a gauge, because the JMX exporter adds no `_total` suffix to
        // Kafka's metric of that name.
        let kind = if name.ends_with("count") { Kind::Gauge } else { Kind::Counter };
        page.family(&format!("kafka_server_socket_server_metrics_{name}"), help, kind).await?;
        for (name, listener) in &listeners {
            page.value(&[("listener", name)], count(listener)).await?;
        }
    }
    page.gauge(
        "weir_sasl_logins_in_progress",
        "Connections that have not authenticated yet",
        broker.security.sasl.logins.count(),
    )
    .await
}

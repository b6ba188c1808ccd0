//! The part of `/metrics` about each listener's connections, under the names of Confluent's JMX exporter rules.

use std::time::Instant;

use super::text::{Disconnected, Kind, Page};
use crate::broker::Broker;
use crate::net::registry::ListenerRates;

const PREFIX: &str = "kafka_server_socketservermetrics_";

type OfRates = fn(&ListenerRates, Instant) -> f64;

pub(super) async fn render(page: &mut Page, broker: &Broker) -> Result<(), Disconnected> {
    let registry = &broker.network.registry;
    page.family(&format!("{PREFIX}connection_count"), "Open connections", Kind::Gauge).await?;
    for (listener, count) in
        broker.network.listeners.iter().zip(registry.count_by_listener(broker.network.listeners.len()))
    {
        page.value(&[("listener", &listener.name)], count).await?;
    }
    page.family(&format!("{PREFIX}connections"), "Open connections by client software", Kind::Gauge).await?;
    for (software, count) in registry.count_by_software(broker.network.listeners.len()) {
        let labels = [
            ("client_software_name", software.name()),
            ("client_software_version", software.version()),
            ("listener", broker.listener_name(software.listener)),
        ];
        page.value(&labels, count).await?;
    }
    let families: [(&str, &str, OfRates); 3] = [
        (
            "kafka_server_socketservermetrics_connection_creation_rate",
            "Connections accepted per second in the last minutes",
            |it, now| it.opened.per_second(now),
        ),
        (
            "kafka_server_socketservermetrics_connection_close_rate",
            "Connections closed per second in the last minutes",
            |it, now| it.closed.per_second(now),
        ),
        (
            "kafka_network_acceptor_acceptorblockedpercent",
            "Percent of the last minutes during which a limit delayed new connections",
            |it, now| (it.blocked_us.per_second(now) / 10_000.0).min(100.0),
        ),
    ];
    for (name, help, figure) in families {
        page.family(name, help, Kind::Gauge).await?;
        for (index, listener) in broker.network.listeners.iter().enumerate() {
            let value = figure(&registry.rates(index), Instant::now());
            page.value(&[("listener", &listener.name)], value).await?;
        }
    }
    Ok(())
}

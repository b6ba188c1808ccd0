//! Derives the limits on connections from the broker properties and the memory plan.

use std::collections::HashMap;
use std::net::ToSocketAddrs;

use weir_metadata::properties::{BrokerConfig, keys};

use super::memory_plan::plan_of;
use crate::net::registry::{Bound, ConnectionLimits};
use crate::plan::Layout;
use crate::telemetry::advice::{RAISE_DESCRIPTOR_LIMIT, SET_BUDGET};

/// The limit that is set with the listener's prefix. It applies in addition to the broker-wide one.
pub(super) fn listener_limit(config: &BrokerConfig, listener: &str, property: &str) -> Option<u32> {
    let setting = config.listener_setting(listener, None, property)?;
    setting.value.parse().ok().filter(|_| setting.name != property)
}

/// The connection limits from the current broker properties, capped at what the memory plan provides for.
pub(super) fn connection_limits(config: &BrokerConfig, layout: &Layout) -> ConnectionLimits {
    let planned = u32::try_from(layout.counts.connections).unwrap_or(u32::MAX);
    let wanted = u32::try_from(config.get(keys::MAX_CONNECTIONS)).unwrap_or(0);
    if wanted > planned && config.value(keys::MAX_CONNECTIONS.name).is_some() && wanted < i32::MAX as u32 {
        tracing::warn!(
            property = keys::MAX_CONNECTIONS.name,
            "{wanted} connections exceed the available memory or file descriptors; the limit is {planned}. \
             Raise memory.budget.bytes{SET_BUDGET} or ulimit -n{RAISE_DESCRIPTOR_LIMIT}"
        );
    }
    let mut overrides = HashMap::new();
    for (host, count) in config.max_connections_per_ip_overrides() {
        let count = u32::try_from(count).unwrap_or(0);
        match (host.as_str(), 0).to_socket_addrs() {
            Ok(addresses) => overrides.extend(addresses.map(|it| (it.ip().to_canonical(), count))),
            Err(error) => tracing::warn!(
                property = keys::MAX_CONNECTIONS_PER_IP_OVERRIDES.name,
                "{} has no address: {error}",
                config.dynamic_reference(keys::MAX_CONNECTIONS_PER_IP_OVERRIDES.name).unwrap_or(&host)
            ),
        }
    }
    let bound = if wanted <= planned && config.is_set(keys::MAX_CONNECTIONS.name) {
        Bound::Property
    } else if plan_of(config).is_ok_and(|whole| whole.counts.connections > layout.counts.connections) {
        Bound::Descriptors
    } else {
        Bound::Memory
    };
    let per_listener = config.listeners().bind.iter().enumerate().filter_map(|(index, listener)| {
        // A limit of 0 that an earlier release has stored must not lock the operator out.
        let limit =
            listener_limit(config, &listener.name, keys::MAX_CONNECTIONS.name).filter(|it| *it > 0)?;
        Some((index, limit))
    });
    ConnectionLimits {
        total: wanted.min(planned),
        bound,
        per_listener: per_listener.collect(),
        per_address: u32::try_from(config.get(keys::MAX_CONNECTIONS_PER_IP)).unwrap_or(0),
        overrides,
        rate: u32::try_from(config.get(keys::MAX_CONNECTION_CREATION_RATE)).unwrap_or(0),
    }
}

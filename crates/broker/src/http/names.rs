//! Decides, by `http.show.names`, whether an HTTP response may show topics, groups, client ids, principals and addresses.

use std::net::IpAddr;

use hyper::HeaderMap;
use hyper::header::HOST;
use hyper::http::uri::Authority;
use weir_metadata::properties::{BrokerConfig, keys};

/// What is known of an HTTP connection: the client's address, and whether the listener is on loopback.
#[derive(Clone, Copy, Debug)]
pub(super) struct Endpoints {
    pub(super) listener_is_loopback: bool,
    pub(super) peer: IpAddr,
}

/// Headers by which a proxy reveals that the real client is somewhere else.
const PROXY_HEADERS: [&str; 5] = ["forwarded", "via", "x-forwarded-for", "x-forwarded-host", "x-real-ip"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Names {
    pub(super) are_shown: bool,
    /// Whether `/metrics` has series for single topics. Without an authorizer, every client can list the topics anyway.
    pub(super) are_in_metrics: bool,
}

impl Names {
    pub(super) fn of(config: &BrokerConfig, headers: &HeaderMap, endpoints: Endpoints) -> Names {
        let setting = config.get(keys::HTTP_SHOW_NAMES);
        let are_shown = match setting.as_str() {
            "always" => true,
            "loopback" | "metrics" => is_local(headers, endpoints),
            _ => false,
        };
        Names { are_shown, are_in_metrics: are_shown || setting == "metrics" || !config.has_authorizer() }
    }

    /// Returns `name` if a response may show names to this client, and `None` otherwise.
    pub(super) fn show<T>(self, name: T) -> Option<T> {
        self.are_shown.then_some(name)
    }

    /// Returns a message that may contain names, or else a text that says where to find it.
    pub(super) fn reason(self, reason: &str) -> &str {
        self.show(reason).unwrap_or("hidden by http.show.names; see the broker's log")
    }
}

/// A connection from a loopback address is not enough to show names. On a listener that other hosts can reach, the peer may
/// be a sidecar proxy, and with a foreign `Host` header it may be a browser under a DNS rebinding attack.
fn is_local(headers: &HeaderMap, endpoints: Endpoints) -> bool {
    endpoints.listener_is_loopback
        && endpoints.peer.to_canonical().is_loopback()
        && headers.get_all(HOST).iter().all(|host| is_loopback_host(host.as_bytes()))
        && !PROXY_HEADERS.iter().any(|name| headers.contains_key(*name))
}

/// Whether a `Host` header names the loopback interface. This is stricter than the listener's own check, because anyone on
/// the local network can resolve a name without a domain.
fn is_loopback_host(header: &[u8]) -> bool {
    Authority::try_from(header).is_ok_and(|authority| {
        let host = authority.host().trim_matches(['[', ']']);
        host.eq_ignore_ascii_case("localhost")
            || host.parse::<IpAddr>().is_ok_and(|ip| ip.to_canonical().is_loopback())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn local(listener_is_loopback: bool, peer: &str, headers: &[(&'static str, &str)]) -> bool {
        let headers: HeaderMap =
            headers.iter().map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap())).collect();
        is_local(&headers, Endpoints { listener_is_loopback, peer: peer.parse().unwrap() })
    }

    #[test]
    fn listener_peer_and_host_must_all_be_loopback() {
        for host in ["localhost:9404", "LOCALHOST", "127.0.0.1:1", "[::1]:9404"] {
            assert!(local(true, "::ffff:127.0.0.1", &[("host", host)]), "{host}");
            assert!(!local(false, "127.0.0.1", &[("host", host)]), "{host}");
            assert!(!local(true, "192.0.2.1", &[("host", host)]), "{host}");
        }
        for host in ["broker-1", "192.0.2.1", "localhost.example.com", "127.0.0.1.example.com", "a b", ""] {
            assert!(!local(true, "::1", &[("host", host)]), "{host}");
            assert!(!local(true, "::1", &[("host", "localhost"), ("host", host)]), "{host}");
        }
    }

    #[test]
    fn a_proxied_request_is_not_local() {
        for name in PROXY_HEADERS {
            assert!(!local(true, "::1", &[("host", "localhost"), (name, "x")]), "{name}");
        }
    }
}

//! The address of a broker or a controller.

use std::sync::Arc;

/// `host:port`, with an IPv6 host in brackets.
pub type Address = Arc<str>;

/// Formats `host:port`. The host is escaped, because it may come from a peer.
pub fn address_of(host: &str, port: i32) -> Address {
    let host = host.escape_debug();
    if host.clone().any(|c| c == ':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }.into()
}

pub(crate) fn host_of(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']'])
}

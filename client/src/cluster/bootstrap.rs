//! The syntax of `bootstrap.servers`. Input is untrusted.

use weir_rpc::{Address, address_of};

use crate::{Error, Result, SecurityProtocol};

const DEFAULT_PORT: u16 = 9092;

/// Parses the list of addresses. A scheme that asks for more security than `protocol` gives is an error.
pub(crate) fn parse_bootstrap(list: &str, protocol: SecurityProtocol) -> Result<Vec<Address>> {
    let invalid = |reason: String| Error::config("bootstrap.servers", reason);
    let mut addresses = Vec::new();
    for entry in list.split([',', ' ']).map(str::trim).filter(|entry| !entry.is_empty()) {
        let (scheme, rest) = entry.split_once("://").unwrap_or(("PLAINTEXT", entry));
        let is_met = match scheme.to_ascii_uppercase().as_str() {
            "SSL" => protocol.uses_tls(),
            "SASL_PLAINTEXT" => protocol.uses_sasl(),
            "SASL_SSL" => protocol.uses_tls() && protocol.uses_sasl(),
            "HTTP" | "HTTPS" => {
                return Err(invalid(format!("{entry:?} is a URL; give host:port, as in localhost:9092")));
            }
            _ => true,
        };
        if !is_met {
            return Err(invalid(format!(
                "{entry:?} asks for {scheme}; set security.protocol, whose default is PLAINTEXT"
            )));
        }
        let (host, port) = match rest.rsplit_once(':') {
            Some((host, port)) if !rest.ends_with(']') => (host, port.parse().ok()),
            _ => (rest, Some(DEFAULT_PORT)),
        };
        let host = match host.strip_prefix('[') {
            Some(bracketed) => bracketed.strip_suffix(']'),
            None => Some(host).filter(|host| !host.contains(':')),
        };
        let is_host = |host: &&str| {
            !host.is_empty() && host.chars().all(|c| c.is_alphanumeric() || ".-_:%".contains(c))
        };
        match (host.filter(is_host), port) {
            (Some(host), Some(port @ 1..)) => addresses.push(address_of(host, port.into())),
            _ => return Err(invalid(format!("{entry:?} is not host:port"))),
        }
    }
    if addresses.is_empty() {
        return Err(invalid("it is empty; give at least one host:port".to_owned()));
    }
    Ok(addresses)
}

//! The host of an ACL: `*`, one address as Java prints it, or a CIDR range (KIP-1276).

use std::net::IpAddr;

use super::WILDCARD;

/// An address as Java's `getHostAddress` prints it: IPv6 has eight groups, as in `0:0:0:0:0:0:0:1`.
pub fn host_address(address: IpAddr) -> String {
    match address.to_canonical() {
        IpAddr::V4(address) => address.to_string(),
        IpAddr::V6(address) => address.segments().map(|group| format!("{group:x}")).join(":"),
    }
}

/// The addresses that an ACL applies to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HostPattern {
    Any,
    /// An ACL host that matches the IP addresses whose first `bits` bits equal those of `address`.
    Range {
        address: IpAddr,
        bits: u8,
    },
    /// An ACL host that is a host name, or an address not spelled as Java prints it. Kafka compares hosts as text, so it
    /// matches no client.
    Nothing,
}

impl HostPattern {
    /// Parses the host of an ACL. Input is untrusted.
    pub(crate) fn parse(text: &str) -> Self {
        if text == WILDCARD {
            return Self::Any;
        }
        let (address, bits) =
            text.split_once('/').map_or((text, None), |(address, bits)| (address, Some(bits)));
        let Ok(address) = address.parse::<IpAddr>() else { return Self::Nothing };
        let width = if address.is_ipv4() { 32 } else { 128 };
        let bits = match bits {
            None => (host_address(address) == text).then_some(width),
            Some(bits) if bits.starts_with('+') => None,
            Some(bits) => bits.parse().ok().filter(|bits| *bits <= width),
        };
        bits.map_or(Self::Nothing, |bits| Self::Range { address, bits })
    }

    pub(super) fn matches(self, client: IpAddr) -> bool {
        let Self::Range { address, bits } = self else { return self == Self::Any };
        let equal_bits = match (address, client.to_canonical()) {
            (IpAddr::V4(a), IpAddr::V4(b)) => (a.to_bits() ^ b.to_bits()).leading_zeros(),
            (IpAddr::V6(a), IpAddr::V6(b)) => (a.to_bits() ^ b.to_bits()).leading_zeros(),
            _ => return false,
        };
        equal_bits >= u32::from(bits)
    }
}

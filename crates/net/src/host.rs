//! Host names and addresses as the JDK's `InetAddress` chooses them. Kafka has no property for these choices.
//!
//! - The machine's canonical name is the reverse lookup of the host name's first address, or that address if no name resolves
//!   back to it.
//! - A name's IPv4 addresses come first, unless `java.net.preferIPv6Addresses` is `true` or `system`.
//! - A listener on `0.0.0.0` or without a host uses all interfaces, with IPv4 and IPv6. With `java.net.preferIPv4Stack=true`, it
//!   uses only IPv4.

use std::ffi::CStr;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs};
use std::sync::LazyLock;

use tokio::net::lookup_host;

use crate::java::JvmOptions;

/// The C library's `NI_MAXHOST`.
const MAX_NAME_BYTES: usize = 1025;

/// What `java.net.preferIPv4Stack` and `java.net.preferIPv6Addresses` select.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Preference {
    Ipv4Stack,
    Ipv4,
    Ipv6,
    System,
}

static PREFERENCE: LazyLock<Preference> = LazyLock::new(|| {
    const IPV6_FIRST: &str = "java.net.preferIPv6Addresses";
    let options = JvmOptions::of_environment();
    if options.enabled_by("java.net.preferIPv4Stack").is_some() {
        Preference::Ipv4Stack
    } else if options.enabled_by(IPV6_FIRST).is_some() {
        Preference::Ipv6
    } else if options.property(IPV6_FIRST).is_some_and(|(_, value)| value.eq_ignore_ascii_case("system")) {
        Preference::System
    } else {
        Preference::Ipv4
    }
});

/// Whether the JVM options in the environment have `-Djava.net.preferIPv4Stack=true`.
pub fn prefers_ipv4_stack() -> bool {
    *PREFERENCE == Preference::Ipv4Stack
}

/// The addresses of `address` in the JDK's order: IPv4 first, unless the JVM options in the environment ask otherwise.
///
/// # Errors
/// The name does not resolve.
pub async fn resolve(address: impl tokio::net::ToSocketAddrs) -> io::Result<Vec<SocketAddr>> {
    Ok(ordered(lookup_host(address).await?))
}

fn ordered(addresses: impl Iterator<Item = SocketAddr>) -> Vec<SocketAddr> {
    let mut addresses = Vec::from_iter(addresses);
    addresses.sort_by_key(|address| match *PREFERENCE {
        Preference::Ipv4Stack | Preference::Ipv4 => address.is_ipv6(),
        Preference::Ipv6 => address.is_ipv4(),
        Preference::System => false,
    });
    addresses
}

/// The machine's host name, as `hostname` prints it.
pub fn local_name() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}

/// The machine's canonical name, like Java's `InetAddress.getLocalHost().getCanonicalHostName()`. It resolves the host name
/// and looks up the name of the first address. If that address has no name that resolves back to it, the result is the
/// address itself. It blocks.
///
/// # Errors
/// The machine's host name does not resolve.
pub fn canonical_local_name() -> io::Result<String> {
    let address: SocketAddr = match local_name().as_str() {
        "localhost" if *PREFERENCE == Preference::Ipv6 => (Ipv6Addr::LOCALHOST, 0).into(),
        "localhost" => (Ipv4Addr::LOCALHOST, 0).into(),
        name => *ordered((name, 0).to_socket_addrs()?).first().ok_or(io::ErrorKind::NotFound)?,
    };
    let resolves_back = |name: &String| {
        (name.as_str(), 0).to_socket_addrs().into_iter().flatten().any(|it| it.ip() == address.ip())
    };
    Ok(name_of(address).filter(resolves_back).unwrap_or_else(|| match address.ip() {
        IpAddr::V4(address) => address.to_string(),
        // Print all eight groups of an IPv6 address, because Java does not abbreviate zeros.
        IpAddr::V6(address) => address.segments().map(|segment| format!("{segment:x}")).join(":"),
    }))
}

/// Looks up the host name of an address (reverse DNS).
#[expect(unsafe_code, reason = "the standard library has no reverse lookup")]
fn name_of(address: SocketAddr) -> Option<String> {
    let (address, mut name) = (socket2::SockAddr::from(address), [0_u8; MAX_NAME_BYTES]);
    // SAFETY: each pointer is passed with the length of its live buffer, and no service name is requested.
    let status = unsafe {
        libc::getnameinfo(
            address.as_ptr().cast(),
            address.len(),
            name.as_mut_ptr().cast(),
            MAX_NAME_BYTES as libc::socklen_t,
            std::ptr::null_mut(),
            0,
            libc::NI_NAMEREQD,
        )
    };
    let name = CStr::from_bytes_until_nul(&name).ok().filter(|_| status == 0)?;
    name.to_str().ok().map(str::to_owned)
}

//! Ports for servers that cannot listen on port 0, such as Apache Kafka.

use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::ops::Range;

/// The ports for test servers. They are below the ephemeral range, in which an outgoing connection could take a port before
/// its server listens. `weir demo` (from 12,500) and the process tests (from 15,000) have other ranges.
const PORTS: Range<u16> = 10_000..12_500;

/// A free TCP port on the loopback interface, which no other test gets while this process lives.
pub fn free_port() -> u16 {
    for port in PORTS.cycle().skip(fastrand::usize(..PORTS.len())).take(PORTS.len()) {
        let address = (Ipv4Addr::LOCALHOST, port);
        // Binding the UDP port of the same number locks this TCP port against other test processes.
        if let Ok(lock) = UdpSocket::bind(address)
            && TcpListener::bind(address).is_ok()
        {
            std::mem::forget(lock);
            return port;
        }
    }
    panic!("no free port in {PORTS:?}");
}

#[cfg(test)]
mod tests {
    #[test]
    fn no_port_is_given_twice() {
        let ports: std::collections::BTreeSet<_> = (0..200).map(|_| super::free_port()).collect();
        assert_eq!(ports.len(), 200);
    }
}

//! Ports for servers that tests start as processes of their own.

use std::hash::{BuildHasher, RandomState};
use std::net::{Ipv4Addr, TcpListener};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};

/// Two ports below those that outgoing connections get: one of theirs could be taken before the server listens, even by a
/// connection to itself of whoever waits for it. `weir demo` (from 12,500) and the Python suites (from 15,000), which run at
/// the same time, have other ranges.
pub(crate) fn two_ports() -> (u16, u16) {
    static NEXT: LazyLock<AtomicU64> = LazyLock::new(|| AtomicU64::new(RandomState::new().hash_one(0)));
    let next = || loop {
        let port = 10_000 + (NEXT.fetch_add(1, Ordering::Relaxed) % 2_500) as u16;
        if let Ok(listener) = TcpListener::bind((Ipv4Addr::LOCALHOST, port)) {
            return listener;
        }
    };
    let (a, b) = (next(), next());
    (a.local_addr().unwrap().port(), b.local_addr().unwrap().port())
}

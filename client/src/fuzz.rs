//! Fuzz entries for the client's parsers. Each takes any bytes and panics only on a bug.

pub use crate::consumer::fuzz::{fuzz_batch, fuzz_fetch_response};
use crate::{ConsumerConfig, ProducerConfig};

/// Decodes `bytes` as a member's subscription and as an assignment in a classic group.
pub fn fuzz_group_protocol(bytes: &[u8]) {
    crate::group::fuzz(bytes);
}

/// Parses `bytes` as a properties file. It checks that every error is one line, and that the addresses of
/// `bootstrap.servers` parse to themselves.
pub fn fuzz_properties(bytes: &[u8]) {
    let (mut consumer, mut producer) = (ConsumerConfig::default(), ProducerConfig::default());
    for (name, value) in &crate::config::file::parse(bytes).unwrap_or_default() {
        for error in [consumer.set(name, value).err(), producer.set(name, value).err()].into_iter().flatten()
        {
            assert!(!error.to_string().contains(char::is_control), "{error:?}");
        }
    }
    let protocol = consumer.client.security_protocol;
    if let Ok(addresses) = crate::cluster::parse_bootstrap(&consumer.client.bootstrap_servers, protocol) {
        assert_eq!(crate::cluster::parse_bootstrap(&addresses.join(","), protocol).ok(), Some(addresses));
    }
}

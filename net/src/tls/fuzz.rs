//! Fuzz entries for the parsers of TLS. Each takes any bytes and panics only on a bug.

use super::certificate::Certificate;
use super::engine::{record_bytes, whole_records};
use super::mapping::Rules;
use super::stores;

/// A key store, a trust store or a certificate.
pub fn fuzz_store(bytes: &[u8]) {
    let _ = stores::key_store(bytes, Some("password"), None);
    for certificate in stores::trust_store(bytes, None).unwrap_or_default() {
        let _ = Certificate::parse(&certificate);
    }
    let _ = Certificate::parse(bytes);
}

/// A line of `ssl.principal.mapping.rules`, then a subject.
pub fn fuzz_mapping_rules(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    let (rules, subject) = text.split_once('\n').unwrap_or((&text, ""));
    let _ = Rules::parse(rules).map(|rules| rules.apply(subject));
}

/// The headers of records.
pub fn fuzz_records(bytes: &[u8]) {
    let rest = &bytes[whole_records(bytes)..];
    assert!(rest.len() < record_bytes(rest));
}

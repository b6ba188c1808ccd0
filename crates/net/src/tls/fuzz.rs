//! Fuzz entries for the parsers of TLS. Each takes any bytes and panics only on a bug.

use super::certificate::Certificate;
use super::der::Outline;
use super::engine::{record_bytes, whole_records};
use super::link::{Link, Role, id};
use super::mapping::Rules;
use super::trust::Trust;
use super::{policies, stores};

/// Parses the input as a key store, a trust store, a certificate and a file of CRLs.
pub fn fuzz_store(bytes: &[u8]) {
    let _ = stores::key_store(bytes, Some("password"), None);
    let mut chain = stores::trust_store(bytes, None).unwrap_or_default();
    chain.push(bytes.to_vec().into());
    // No fuzzed certificate has a valid signature, so call the checks that follow signature verification directly.
    let links: Vec<_> = chain.iter().filter_map(|it| Link::parse(Outline::parse(it)?).ok()).collect();
    for link in &links {
        let _ = (link.check_extensions(), link.check_usage(Role::Broker), link.identifies(link));
        let _ = "a.example.com".try_into().map(|host| link.names().check_host(&host));
        let _ =
            link.find(id::NAME_CONSTRAINTS).map(|it| link.names().check_constraints(it.value, true, &mut 0));
    }
    let _ = (policies::check(&links), Certificate::parse(bytes));
    let crls = stores::crl_file(bytes).ok();
    let _ = crls.as_ref().map(|it| (it.expired(i64::MAX), it.check_path(&links, 0)));
    if let Ok(trust) = Trust::new(chain[1..].to_vec(), crls) {
        let _ =
            (trust.warnings(0), trust.crl_problem(0), trust.verify(&chain[0], &chain[1..], Role::Client, 0));
    }
}

/// The user name that `ssl.principal.mapping.rules` give a subject, for comparison with Kafka. The outer error is about the rules.
pub fn map_subject(rules: &str, subject: &str) -> Result<Result<Option<String>, String>, String> {
    let rules = Rules::parse(rules).map_err(|error| error.to_string())?;
    Ok(rules.apply(subject).map_err(|error| error.to_string()))
}

/// Parses the first line as `ssl.principal.mapping.rules`, and applies the rules to the rest as a subject.
pub fn fuzz_mapping_rules(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    let (rules, subject) = text.split_once('\n').unwrap_or((&text, ""));
    let _ = map_subject(rules, subject);
}

/// Parses the input as TLS record headers.
pub fn fuzz_records(bytes: &[u8]) {
    let rest = &bytes[whole_records(bytes)..];
    assert!(rest.len() < record_bytes(rest));
}

//! Fuzz entries for the SASL parsers. Each takes any bytes and panics only on a bug.

use super::gssapi::Rules;
use super::oauthbearer::{KeySet, Message, Validator};
use super::scram::{self, Hash};
use super::{jaas, plain};

/// Feeds each line to every mechanism as a message. None may authenticate, because there is no account and no
/// key.
pub fn fuzz_sasl_messages(bytes: &[u8]) {
    let mut server: Option<scram::Server> = None;
    let (client, _) =
        scram::Client::start(Hash::Sha256, "user", "password".into(), false, "nonce".to_owned());
    for message in bytes.split(|byte| *byte == b'\n').take(2) {
        assert!(plain::Accounts::default().verify(message).is_err());
        assert!(server.take().is_none_or(|server| server.finish(message).is_err()));
        server =
            scram::Server::start(Hash::Sha256, message, "s", &"key".into(), |_| None).ok().map(|it| it.0);
        let _ = client.respond(message);
        if let Ok(message) = Message::parse(message) {
            let validator = Validator { subject_claim: "sub".to_owned(), ..Validator::default() };
            assert!(validator.validate(&message, Some(&KeySet::default()), 0).is_err());
            let _ = validator.validate(&message, None, 0);
        }
    }
}

/// Parses the input as a JAAS module, a JAAS file, a key set and Kerberos rules.
pub fn fuzz_sasl_configuration(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    let _ = (jaas::parse_module(&text), jaas::parse_sections(&text), KeySet::parse(bytes));
    if let Some(Ok(rules)) = text.starts_with("RULE").then(|| Rules::parse(&text)) {
        for principal in ["al@HOME", "kafka/host@OTHER"] {
            assert!(rules.apply(principal, "HOME").is_none_or(|name| !name.contains('@')));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_corpus_and_seeded_mutations_of_it_cause_no_panic() {
        for (name, entry) in [
            ("sasl_messages", fuzz_sasl_messages as fn(&[u8])),
            ("sasl_configuration", fuzz_sasl_configuration),
        ] {
            let inputs = weir_testkit::corpus(name);
            weir_testkit::fuzz(&inputs, 200 * inputs.len() as u64, entry);
        }
    }
}

//! PLAIN (RFC 4616).

use std::collections::BTreeMap;
use std::fmt;

use ring::digest::{SHA256, digest};
use subtle::ConstantTimeEq;

use super::jaas::Module;
use super::{Identity, Refusal, Step};

/// The accounts of a listener. Passwords are compared as digests, so that the time does not reveal their length.
#[derive(Default)]
pub struct Accounts(BTreeMap<String, ring::digest::Digest>);

impl Accounts {
    /// Builds the accounts from the `user_<name>` options of `modules`. If a name repeats, the first one
    /// counts.
    pub fn of<'a>(modules: impl IntoIterator<Item = &'a Module>) -> Self {
        let mut accounts = BTreeMap::new();
        for (name, password) in modules.into_iter().flat_map(|module| module.prefixed("user_")) {
            accounts.entry(name.to_owned()).or_insert_with(|| digest(&SHA256, password.as_bytes()));
        }
        Self(accounts)
    }

    /// Whether no user can log in.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Checks a client's only message. Input is untrusted.
    pub fn verify(&self, message: &[u8]) -> Result<Step, Refusal> {
        let parts: Vec<&str> = std::str::from_utf8(message).unwrap_or_default().splitn(4, '\0').collect();
        let &[authorization_id, name, password] = parts.as_slice() else {
            return Err(Refusal::new("malformed PLAIN message"));
        };
        let given = digest(&SHA256, password.as_bytes());
        let stored = self.0.get(name);
        let matches: bool = stored.unwrap_or(&given).as_ref().ct_eq(given.as_ref()).into();
        if stored.is_none() || name.is_empty() {
            Err(Refusal::of(name, "unknown user"))
        } else if !matches || password.is_empty() {
            Err(Refusal::of(name, "wrong password"))
        } else if !authorization_id.is_empty() && authorization_id != name {
            Err(Refusal::of(name, "the authorization id differs from the user name"))
        } else {
            Ok(Step::Done(Identity { name: name.to_owned(), expires_ms: None }, Some(Vec::new())))
        }
    }
}

impl fmt::Debug for Accounts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.0.keys()).finish()
    }
}

/// Builds the one message that a client sends in SASL/PLAIN.
pub(super) fn message(name: &str, password: &str) -> Vec<u8> {
    ["", name, password].join("\0").into_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sasl::jaas::parse_module;

    #[test]
    fn only_the_user_options_are_accounts() {
        let module =
            parse_module(r#"A required username="broker" password="b" user_al="pä" user_none="";"#).unwrap();
        let accounts = Accounts::of([&module]);
        assert!(accounts.verify(&message("al", "pä")).is_ok());
        assert!(accounts.verify("al\0al\0pä".as_bytes()).is_ok());
        for wrong in ["\0al\0p", "\0broker\0b", "\0none\0", "root\0al\0pä", "\0al\0pä\0", "al\0pä", ""] {
            assert!(accounts.verify(wrong.as_bytes()).is_err(), "{wrong:?}");
        }
    }
}

//! The identity of a connection's peer, like Kafka's `KafkaPrincipal`.

use std::fmt;
use std::sync::Arc;

const USER: &str = "User";
const ANONYMOUS: &str = "User:ANONYMOUS";

/// A Kafka principal, which consists of a type and a name, such as `User:alice`. It is cheap to clone. The default is
/// `User:ANONYMOUS`, which owns no memory.
#[derive(Clone, Default, PartialEq, Eq, Hash)]
pub struct Principal(Option<Arc<Named>>);

#[derive(PartialEq, Eq, Hash)]
struct Named {
    /// The principal as `<type>:<name>`.
    text: Box<str>,
    colon: usize,
    is_token_authenticated: bool,
}

impl Principal {
    /// `User:ANONYMOUS`.
    pub(crate) const ANONYMOUS: Principal = Principal(None);

    /// Creates the principal `<principal_type>:<name>`.
    pub(crate) fn new(principal_type: &str, name: &str) -> Self {
        let text = [principal_type, name].join(":").into_boxed_str();
        Principal(
            (&*text != ANONYMOUS).then(|| {
                Arc::new(Named { text, colon: principal_type.len(), is_token_authenticated: false })
            }),
        )
    }

    /// Creates the principal for a client that has logged in with a delegation token. It is the token's owner, such as
    /// `User:alice`.
    pub fn token_owner(owner: &str) -> Option<Self> {
        Some(Principal(Some(Arc::new(Named {
            text: owner.into(),
            colon: owner.find(':')?,
            is_token_authenticated: true,
        }))))
    }

    /// Whether the client has logged in with a delegation token.
    pub fn is_token_authenticated(&self) -> bool {
        self.0.as_ref().is_some_and(|named| named.is_token_authenticated)
    }

    /// Creates the principal `User:<name>`.
    pub fn user(name: &str) -> Self {
        Self::new(USER, name)
    }

    /// The principal's type, which precedes the first colon. It is `User` for every principal that weir authenticates.
    pub fn principal_type(&self) -> &str {
        &self.as_str()[..self.colon()]
    }

    /// The principal's name, without its type.
    pub fn name(&self) -> &str {
        &self.as_str()[self.colon() + 1..]
    }

    /// `<type>:<name>`, as ACLs and `super.users` spell it. The name is a peer's text: escape it in logs.
    pub fn as_str(&self) -> &str {
        self.0.as_ref().map_or(ANONYMOUS, |named| &named.text)
    }

    /// Whether this principal is `User:ANONYMOUS`.
    pub fn is_anonymous(&self) -> bool {
        self.0.is_none()
    }

    /// The heap memory that all clones of this principal share, in bytes, with the allocator's rounding.
    pub fn heap_bytes(&self) -> u64 {
        self.0.as_ref().map_or(0, |named| (64 + named.text.len() * 5 / 4) as u64)
    }

    fn colon(&self) -> usize {
        self.0.as_ref().map_or(USER.len(), |named| named.colon)
    }
}

impl fmt::Display for Principal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl fmt::Debug for Principal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self.as_str(), f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_principal_is_spelled_as_in_kafka() {
        let alice = Principal::user("CN=alice:1");
        assert_eq!((alice.principal_type(), alice.name()), ("User", "CN=alice:1"));
        assert_eq!(alice.to_string(), "User:CN=alice:1");
        let anonymous = Principal::default();
        assert_eq!((anonymous.principal_type(), anonymous.name()), ("User", "ANONYMOUS"));
        assert_eq!((Principal::user("ANONYMOUS"), anonymous.heap_bytes()), (anonymous, 0));
    }
}

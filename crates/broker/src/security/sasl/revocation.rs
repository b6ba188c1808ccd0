//! Ends the connections whose stored credential is gone: a deleted SCRAM user, or a delegation token that was expired early.
//!
//! A login registers its credential and then checks that it still exists. A change publishes its image and then closes the
//! registered connections. A login that races with a deletion is therefore caught by one of the two.

use std::collections::BTreeSet;
use std::hash::{BuildHasher, RandomState};
use std::num::NonZeroU64;
use std::sync::LazyLock;

use weir_metadata::image::MetadataImage;

use crate::net::registry::Registry;
use crate::security::tokens;

/// A credential in the metadata.
#[derive(Debug, Hash)]
pub(crate) enum StoredCredential {
    /// The mechanism's id and the user's name.
    Scram((i8, String)),
    Token(String),
}

impl StoredCredential {
    /// A collision only makes a client log in again.
    pub(crate) fn id(&self) -> NonZeroU64 {
        static HASHER: LazyLock<RandomState> = LazyLock::new(RandomState::new);
        NonZeroU64::MIN | HASHER.hash_one(self)
    }

    pub(crate) fn is_in(&self, image: &MetadataImage) -> bool {
        match self {
            Self::Scram(key) => image.security().credentials().contains_key(key),
            Self::Token(id) => tokens::owner(image, id).is_some(),
        }
    }
}

/// Closes the connections whose credential `new` has deleted or shortened. A changed password closes none.
pub(crate) fn close_revoked(registry: &Registry, old: &MetadataImage, new: &MetadataImage) {
    let (before, after) = (old.security(), new.security());
    let mut revoked = BTreeSet::new();
    if !before.credentials().ptr_eq(after.credentials()) {
        let deleted = before.credentials().keys().filter(|key| !after.credentials().contains_key(*key));
        revoked.extend(deleted.map(|key| StoredCredential::Scram(key.clone()).id()));
    }
    if !before.tokens().ptr_eq(after.tokens()) {
        let shortened = before.tokens().iter().filter(|(id, token)| {
            after.tokens().get(*id).is_none_or(|it| it.expiration_timestamp < token.expiration_timestamp)
        });
        revoked.extend(shortened.map(|(id, _)| StoredCredential::Token(id.clone()).id()));
    }
    if !revoked.is_empty()
        && let count @ 1.. = registry.close_logged_in_with(|id| revoked.contains(&id))
    {
        tracing::info!(count, "closed the connections of deleted users and tokens");
    }
}

//! The table of configured quotas, and Kafka's order of precedence among them. Users and client ids are stored as keyed
//! hashes, so that every quota meter has the same size.
//!
//! The most specific entity that has the quota applies. The order is: the user with the client id, with the default
//! client id, and alone; then the default user in the same three forms; then the client id; then the default client id.
//! Connections with the same matching names share one quota. A default quota applies to each name separately.

use std::collections::HashMap;
use std::hash::{BuildHasher, Hash, RandomState};
use std::net::IpAddr;

use weir_metadata::controller::quota_names::{CLIENT_ID, IP, USER};
use weir_metadata::image::{QuotaEntity, SecurityImage};

use super::{CLIENT_ID_BYTES, Client, Kind};

/// The value used in place of a name's hash when a quota entity has no such part.
pub(super) const ABSENT: u64 = 0;
/// The value that stands for the default quota entity where the hash of a name is expected. In the key of a quota meter, it
/// stands for all names that have no meter of their own.
pub(super) const DEFAULT: u64 = 1;

/// Hashes the names of quota entities with a random key that clients do not know.
#[derive(Debug, Default)]
pub(super) struct Names(RandomState);

impl Names {
    pub(super) fn of(&self, name: impl Hash) -> std::num::NonZeroU64 {
        std::num::NonZeroU64::MIN.saturating_add(self.0.hash_one(name).max(DEFAULT))
    }

    pub(super) fn of_client_id(&self, id: &str) -> u64 {
        self.of(&id[..id.floor_char_boundary(CLIENT_ID_BYTES)]).get()
    }

    pub(super) fn of_address(&self, address: IpAddr) -> u64 {
        self.of(address.to_canonical()).get()
    }

    /// Returns the user, and the client id or IP address, that a quota entity names. Returns `None` for an entity that no
    /// client can match.
    fn of_entity(&self, entity: &QuotaEntity) -> Option<(u64, u64)> {
        let (mut user, mut client) = (ABSENT, ABSENT);
        for (entity_type, name) in entity {
            match (entity_type.as_str(), name.as_deref()) {
                (USER, name) => user = name.map_or(DEFAULT, |name| self.of(name).get()),
                (CLIENT_ID | IP, None) => client = DEFAULT,
                (CLIENT_ID, Some(id)) => client = self.of_client_id(id),
                (IP, Some(address)) => client = self.of_address(address.parse().ok()?),
                _ => return None,
            }
        }
        Some((user, client))
    }
}

/// The quota that applies to a client.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Rule {
    pub(super) per_second: f64,
    /// The user and the client that identify the quota's meter. Either is [`ABSENT`] if the quota's entity does not include
    /// it.
    pub(super) meter: (u64, u64),
    /// Whether each client id or address gets its own quota meter, so that clients decide how many meters there are.
    pub(super) is_per_client: bool,
}

/// A table of the configured quotas by kind and entity. Its memory is accounted for together with the metadata image.
#[derive(Debug, Default)]
pub(super) struct Rules([HashMap<(u64, u64), f64>; Kind::ALL.len()]);

impl Rules {
    pub(super) fn of(security: &SecurityImage, names: &Names) -> Self {
        let mut rules = Rules::default();
        for (entity, values) in security.quotas() {
            let Some(key) = names.of_entity(entity) else { continue };
            for kind in Kind::ALL {
                if let Some(value) = values.get(kind.key()).filter(|value| **value > 0.0) {
                    // Long client ids with the same beginning share one quota entry, which gets the lowest of their quotas.
                    let quota = rules.0[kind as usize].entry(key).or_insert(*value);
                    *quota = quota.min(*value);
                }
            }
        }
        rules
    }

    pub(super) fn has(&self, kind: Kind) -> bool {
        !self.0[kind as usize].is_empty()
    }

    /// Finds the quota that applies to a client: the first match, from the most specific entity to the least.
    pub(super) fn find(&self, kind: Kind, client: Client) -> Option<Rule> {
        let quotas = Some(&self.0[kind as usize]).filter(|quotas| !quotas.is_empty())?;
        let users = [client.user.get(), DEFAULT, ABSENT];
        let mut entities =
            users.into_iter().flat_map(|user| [client.id, DEFAULT, ABSENT].map(|id| (user, id)));
        entities.find_map(|(user, id)| {
            let own = |part, name| if part == ABSENT { ABSENT } else { name };
            let meter = (own(user, client.user.get()), own(id, client.id));
            quotas.get(&(user, id)).map(|quota| Rule {
                per_second: *quota,
                meter,
                is_per_client: id == DEFAULT,
            })
        })
    }
}

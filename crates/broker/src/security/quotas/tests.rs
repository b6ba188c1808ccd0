//! Tests of the precedence among quotas, of clients that share a quota meter, and of the meters' memory.

use weir_net::Principal;
use weir_protocol::messages::{ClientQuotaRecord, ClientQuotaRecordEntityData};

use super::*;

/// A quota entity as pairs of entity type and name, in which `None` names the default entity.
type Entity<'a> = &'a [(&'a str, Option<&'a str>)];

/// Quotas are measured over intervals of an hour, so that no sample expires during a test.
fn quotas_with(budget: &Budget, kind: Kind, values: &[(Entity<'_>, f64)]) -> Arc<Quotas> {
    let properties =
        weir_metadata::properties::PropertySet::parse(b"quota.window.size.seconds=3600").unwrap();
    let config = BrokerConfig::from_properties(&properties).unwrap().config;
    let mut image = MetadataImage::empty();
    for (entity, value) in values {
        let entity = entity.iter().map(|(entity_type, name)| ClientQuotaRecordEntityData {
            entity_type: (*entity_type).to_owned(),
            entity_name: name.map(str::to_owned),
            ..Default::default()
        });
        let key = kind.key().to_owned();
        let record = ClientQuotaRecord { entity: entity.collect(), key, value: *value, ..Default::default() };
        image.apply(&record.into(), 0).unwrap();
    }
    let quotas = Quotas::new(&config, budget, &Arc::new(Telemetry::new([], 1)));
    quotas.follow(&image);
    quotas
}

fn client(quotas: &Quotas, user: &str, id: &str) -> Option<Client> {
    let connection = ConnectionState::new(1, ([127, 0, 0, 1], 1).into(), 0);
    connection.set_principal(Principal::user(user));
    quotas.client(&connection, id)
}

/// The number of units that a client may use at once without being throttled, under a quota of one unit per second.
const BURST: usize = 36_000;

#[test]
fn the_most_specific_entity_wins() {
    let (user, any_user) = (("user", Some("u")), ("user", None));
    let (id, any_id) = (("client-id", Some("c")), ("client-id", None));
    let order: [Entity<'_>; 8] = [
        &[user, id],
        &[user, any_id],
        &[user],
        &[any_user, id],
        &[any_user, any_id],
        &[any_user],
        &[id],
        &[any_id],
    ];
    let values: Vec<_> = order.into_iter().zip((1..).map(f64::from)).collect();
    let budget = Budget::root("sessions", 1 << 20);
    for first in 0..values.len() {
        let quotas = quotas_with(&budget, Kind::Fetch, &values[first..]);
        assert_eq!(quotas.max_fetch_bytes(client(&quotas, "u", "c")), ((first + 1) * BURST) as u64);
    }
    assert!(client(&quotas_with(&budget, Kind::Fetch, &[]), "u", "c").is_none());
}

#[test]
fn a_users_clients_share_a_meter_and_a_default_gives_each_user_one() {
    let quotas = quotas_with(&Budget::root("sessions", 1 << 20), Kind::Produce, &[(&[("user", None)], 1.0)]);
    let produce = |user, id| quotas.produced(client(&quotas, user, id).unwrap(), BURST);
    assert_eq!((produce("a", "1"), produce("b", "1")), (0, 0));
    assert!(produce("a", "2") > 0);
    assert_eq!(quotas.meter_count(), 2);
}

#[test]
fn rotating_client_ids_gains_neither_memory_nor_quota() {
    let budget = Budget::root("sessions", 64 << 10);
    let values: [(Entity<'_>, f64); 2] =
        [(&[("client-id", None)], 1.0), (&[("client-id", Some("named"))], 1.0)];
    let quotas = quotas_with(&budget, Kind::Produce, &values);
    let produce = |id: &str| quotas.produced(client(&quotas, "u", id).unwrap(), BURST);
    let unthrottled = (0..10_000).filter(|id| produce(&id.to_string()) == 0).count();
    assert_eq!(unthrottled, quotas.meter_count());
    assert!(budget.used() > 0 && budget.used() <= budget.limit() / 4 + quotas.meter_bytes());
    assert_eq!(produce("named"), 0, "a named client still gets its own meter");
    assert_eq!(quotas.telemetry.recent_refusals(), ["memory.budget.bytes"]);
    let _rest = budget.try_lease(budget.available(), Holder::new("test", 0)).unwrap();
    quotas.expire_at(u64::MAX);
    let _freed = budget.try_lease(budget.available(), Holder::new("test", 0)).unwrap();
    assert_eq!((produce("x"), quotas.meter_count()), (0, 0));
    assert!(produce("y") > 0, "without any memory, clients are still throttled");
}

#[test]
fn a_refused_fetch_is_not_counted_and_an_oversized_batch_passes_alone() {
    let quotas =
        quotas_with(&Budget::root("sessions", 1 << 20), Kind::Fetch, &[(&[("client-id", None)], 1.0)]);
    let fetch = |id, bytes: usize| {
        let client = client(&quotas, "u", id);
        quotas.admit_fetch(client, bytes as u64).map(|()| quotas.fetched(client, bytes as u64))
    };
    assert_eq!(fetch("a", BURST / 2), Ok(0));
    assert!(fetch("a", BURST).is_err());
    assert_eq!(fetch("a", BURST / 2), Ok(0));
    assert_eq!(fetch("b", 20), Ok(0), "an empty response");
    assert!(fetch("b", 3 * BURST).unwrap() > 0);
    assert!(fetch("b", 1).is_err());
}

#[test]
fn an_address_has_its_own_rate_or_the_default() {
    let values: [(Entity<'_>, f64); 2] =
        [(&[("ip", None)], 1.0), (&[("ip", Some("::1"))], 2.0 / BURST as f64)];
    let quotas = quotas_with(&Budget::root("sessions", 1 << 20), Kind::Connection, &values);
    let admitted =
        |address: &str| (0..10).filter(|_| quotas.admits_connection(address.parse().unwrap())).count();
    assert_eq!((admitted("0:0:0:0:0:0:0:1"), admitted("127.0.0.1")), (2, 10));
    assert!(client(&quotas, "u", "c").is_none(), "requests are not metered");
}

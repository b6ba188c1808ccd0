//! The admin APIs of client quotas.

use weir_protocol::messages::*;

use super::pair::{Both, Pair};

type Entity<'a> = &'a [(&'a str, Option<&'a str>)];
/// Quota keys with their new values. A value of `None` removes the quota.
type Operations<'a> = &'a [(&'a str, Option<f64>)];

const RATE: &str = "producer_byte_rate";

fn alter(pair: &mut Pair, version: i16, entity: Entity<'_>, operations: Operations<'_>, validate_only: bool) {
    pair.scene(format!("alter quotas {operations:?} of {entity:?}"));
    let entity = entity.iter().map(|(entity_type, name)| AlterClientQuotasRequestEntityData {
        entity_type: (*entity_type).into(),
        entity_name: name.map(Into::into),
        ..Default::default()
    });
    let ops = operations.iter().map(|(key, value)| OpData {
        key: (*key).into(),
        value: value.unwrap_or(0.0),
        remove: value.is_none(),
        ..Default::default()
    });
    let entry = AlterClientQuotasRequestEntryData {
        entity: entity.collect(),
        ops: ops.collect(),
        ..Default::default()
    };
    pair.ask(
        version,
        &AlterClientQuotasRequest { entries: vec![entry], validate_only, ..Default::default() },
    );
}

/// Sets quotas on Kafka and weir, compares how the two describe them, and removes them.
pub(crate) fn compare(pair: &mut Pair, version: i16, describe: fn(&mut Pair, i16)) {
    let user = ("user", Some("u"));
    for value in [0.0, -1.0, 1.5, 1e30, f64::INFINITY] {
        alter(pair, version, &[user], &[(RATE, Some(value))], false);
    }
    for key in ["colour", "connection_creation_rate", "request_percentage", "controller_mutation_rate"] {
        alter(pair, version, &[user], &[(key, Some(0.5))], true);
    }
    alter(pair, version, &[user], &[("colour", None)], false);
    alter(pair, version, &[user], &[(RATE, Some(1e9)), ("colour", Some(1.0))], false);
    let invalid: [Entity<'_>; 4] = [&[], &[("colour", None)], &[("user", Some(""))], &[("ip", None)]];
    invalid.into_iter().for_each(|entity| alter(pair, version, entity, &[(RATE, Some(1e9))], false));
    let valid: [(Entity<'_>, &str); 6] = [
        (&[user], RATE),
        (&[("user", None)], "consumer_byte_rate"),
        (&[user, ("client-id", None)], RATE),
        (&[("client-id", Some("c"))], "request_percentage"),
        (&[("ip", Some("127.0.0.1"))], "connection_creation_rate"),
        (&[("ip", None)], "connection_creation_rate"),
    ];
    for value in [Some(1e9), None] {
        valid.into_iter().for_each(|(entity, key)| alter(pair, version, entity, &[(key, value)], false));
        let count = value.map_or(0, |_| valid.len());
        let all = Both::same(DescribeClientQuotasRequest::default());
        pair.settle(version, &all, |response| {
            response.entries.as_ref().is_some_and(|entries| entries.len() == count)
        });
        describe(pair, version);
    }
}

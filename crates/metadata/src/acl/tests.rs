//! Compares the ACL index with a simple model that reads every ACL for every decision.

use std::net::IpAddr;
use std::sync::Arc;

use proptest::prelude::*;
use proptest::sample::select;
use proptest::test_runner::RngSeed;
use weir_protocol::messages::{AccessControlEntryRecord as Acl, DeleteAclsFilter};
use weir_protocol::wire::Uuid;

use super::*;

const CLIENT: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(10, 0, 1, 7));
/// Hosts, and whether they match [`CLIENT`].
const HOSTS: [(&str, bool); 5] =
    [("*", true), ("10.0.1.7", true), ("10.0.0.0/23", true), ("10.0.0.0/24", false), ("localhost", false)];

fn acl() -> impl Strategy<Value = Acl> {
    let name = prop_oneof![6 => "[aéè]{1,3}", 1 => Just("*".to_owned())];
    let principal = select(&["User:a", "User:ab", "User:*", "Group:*"][..]);
    (2..=3_i8, name, 3..=4_i8, principal, select(&HOSTS[..]), 2..=11_i8, select(&[2_i8, 3, 3][..])).prop_map(
        |(resource_type, resource_name, pattern_type, principal, (host, _), operation, permission_type)| {
            Acl {
                resource_type,
                resource_name,
                pattern_type,
                principal: principal.to_owned(),
                host: host.to_owned(),
                operation,
                permission_type,
                ..Acl::default()
            }
        },
    )
}

fn applies(acl: &Acl) -> bool {
    ["User:a", "User:*"].contains(&acl.principal.as_str()) && HOSTS.contains(&(&acl.host, true))
}

fn covers(acl: &Acl, topic: &str) -> bool {
    let name = acl.resource_name.as_str();
    acl.resource_type == 2
        && if acl.pattern_type == 4 { topic.starts_with(name) } else { name == topic || name == "*" }
}

fn model(acls: &[Acl], operation: Operation, topic: &str) -> Verdict {
    let wanted = operation as i8;
    let says = |permission, codes: &[i8]| {
        let mut relevant = acls.iter().filter(|acl| covers(acl, topic) && applies(acl));
        relevant.any(|acl| acl.permission_type == permission && codes.contains(&acl.operation))
    };
    let allowing = match operation {
        Operation::Describe => vec![2, 3, 4, 6, 7, 8],
        Operation::DescribeConfigs => vec![2, 10, 11],
        _ => vec![2, wanted],
    };
    if says(2, &[2, wanted]) {
        Verdict::Denied
    } else if says(3, &allowing) {
        Verdict::Allowed
    } else if acls.iter().any(|acl| covers(acl, topic)) {
        Verdict::NotAllowed
    } else {
        Verdict::NoAcls
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: RngSeed::Fixed(weir_testkit::seed()),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn the_index_decides_as_the_model_does(
        mut acls in prop::collection::vec(acl(), 0..60),
        removed in 0..30_usize,
        topics in prop::collection::vec("[aéè]{0,4}", 20),
    ) {
        let mut index = AclIndex::default();
        for (acl, id) in acls.iter_mut().zip(1..) {
            acl.id = Uuid::from_halves(1, id);
            index.insert(Arc::new(acl.clone()));
        }
        acls.drain(..removed.min(acls.len())).for_each(|acl| index.remove(&acl));
        let mut rebuilt = AclIndex::default();
        acls.iter().rev().for_each(|acl| rebuilt.insert(Arc::new(acl.clone())));
        prop_assert_eq!(&index, &rebuilt);
        prop_assert!(acls.iter().all(|acl| index.contains(acl)));
        let who = Requester::new("User:a", CLIENT);
        for topic in &topics {
            let resource = Resource::Topic(topic);
            for operation in resource.operations() {
                prop_assert_eq!(index.decide(who, *operation, resource), model(&acls, *operation, topic));
            }
        }
        // To find out whether any topic is writable, it is enough to try each pattern's name, and that name followed by a
        // letter that occurs in no pattern.
        let mut witnesses = acls.iter().flat_map(|acl| match (acl.pattern_type, acl.resource_name.as_str()) {
            (3, "*") => ["z".to_owned(), "z".to_owned()],
            (_, name) => [name.to_owned(), format!("{name}z")],
        });
        let some = witnesses.any(|topic| model(&acls, Operation::Write, &topic) == Verdict::Allowed);
        prop_assert_eq!(index.allows_on_some_topic(who, Operation::Write), some);
    }

    #[test]
    fn the_index_selects_what_a_filter_matches(
        mut acls in prop::collection::vec(acl(), 0..200),
        filters in prop::collection::vec((acl(), 1..=4_i8, any::<[bool; 2]>()), 5),
    ) {
        let mut index = AclIndex::default();
        for (acl, id) in acls.iter_mut().zip(1..) {
            acl.id = Uuid::from_halves(1, id);
            index.insert(Arc::new(acl.clone()));
        }
        for (like, pattern_type_filter, [has_name, has_principal]) in filters {
            let request = DeleteAclsFilter {
                resource_type_filter: code::ANY,
                resource_name_filter: has_name.then_some(like.resource_name),
                pattern_type_filter,
                principal_filter: has_principal.then_some(like.principal),
                host_filter: None,
                operation: code::ANY,
                permission_type: code::ANY,
                ..Default::default()
            };
            let filter = AclFilter::from(&request);
            let mut selected = Vec::from_iter(index.matching(filter).map(|it| it.id));
            selected.sort_by_key(|it| it.0);
            prop_assert_eq!(selected, Vec::from_iter(acls.iter().filter(|it| filter.matches(it)).map(|it| it.id)));
        }
    }

    #[test]
    fn any_host_text_parses(text in "[0-9a-f:./*+]{0,24}") {
        let matches_all = HostPattern::parse(&text) == HostPattern::Any;
        prop_assert_eq!(matches_all, text == "*");
    }
}

#[test]
fn hosts_match_as_in_kafka() {
    let matches = |pattern: &str, client: &str| HostPattern::parse(pattern).matches(client.parse().unwrap());
    assert!(matches("0:0:0:0:0:0:0:1", "::1") && !matches("::1", "::1"));
    assert!(matches("10.1.2.3", "::ffff:10.1.2.3"));
    assert!(matches("0.0.0.0/0", "10.1.2.3") && !matches("0.0.0.0/0", "::1"));
    assert!(matches("2001:db8::/32", "2001:db8:1::7") && !matches("2001:db8::/32", "2001:db9::7"));
    assert_eq!(HostPattern::parse("10.0.0.0/33"), HostPattern::Nothing);
}

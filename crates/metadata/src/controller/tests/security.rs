//! Tests of the limits of DeleteAcls, and of the memory that ACLs and quotas take.

use super::*;

fn create(world: &mut World, names: std::ops::Range<usize>) {
    let acl = |name: usize| AclCreation {
        resource_type: 2,
        resource_name: name.to_string(),
        principal: "User:a".to_owned(),
        host: "*".to_owned(),
        operation: 3,
        permission_type: 3,
        ..Default::default()
    };
    let request = CreateAclsRequest { creations: names.map(acl).collect(), ..Default::default() };
    let mut next = world.next_id;
    let result = world.controller().create_acls(&request, &mut || {
        next += 1;
        Uuid::from_halves(4, next)
    });
    world.next_id = next;
    assert!(world.commit(result).results.iter().all(|result| result.error_code.is_ok()));
}

/// Deletes by one filter, and returns how many ACLs that removed.
fn delete(world: &mut World, name: Option<&str>, most_matches: usize) -> Result<usize, ErrorCode> {
    let filter = DeleteAclsFilter {
        resource_type_filter: 1,
        resource_name_filter: name.map(str::to_owned),
        principal_filter: None,
        host_filter: None,
        operation: 1,
        permission_type: 1,
        ..Default::default()
    };
    let request = DeleteAclsRequest { filters: vec![filter], ..Default::default() };
    let result = world.controller().delete_acls(&request, most_matches);
    world.commit(result).map(|results| results[0].as_ref().unwrap().len()).map_err(|error| error.code)
}

#[test]
fn a_deletion_beyond_its_limits_deletes_nothing_and_memory_returns_with_the_last_acl() {
    let mut world = World::new("");
    let empty_bytes = world.image().memory_bytes();
    create(&mut world, 0..MAX_RECORDS_PER_USER_OP);
    create(&mut world, MAX_RECORDS_PER_USER_OP - 1..MAX_RECORDS_PER_USER_OP + 1);
    assert_eq!(delete(&mut world, None, usize::MAX), Err(ErrorCode::INVALID_REQUEST));
    assert_eq!(delete(&mut world, None, 5), Err(ErrorCode::REQUEST_TIMED_OUT));
    assert_eq!(delete(&mut world, Some("7"), 1), Ok(1));
    assert!(world.image().memory_bytes() > empty_bytes + 500 * MAX_RECORDS_PER_USER_OP);
    assert_eq!(delete(&mut world, None, usize::MAX), Ok(MAX_RECORDS_PER_USER_OP));
    assert_eq!(world.image().memory_bytes(), empty_bytes);
}

#[test]
fn the_memory_of_a_quota_follows_the_length_of_its_names() {
    let mut world = World::new("");
    let empty_bytes = world.image().memory_bytes();
    for (remove, least_bytes) in [(false, 30_000), (true, 0)] {
        let entity = vec![AlterClientQuotasRequestEntityData {
            entity_type: "user".to_owned(),
            entity_name: Some("u".repeat(30_000)),
            ..Default::default()
        }];
        let ops =
            vec![OpData { key: "producer_byte_rate".to_owned(), value: 1.0, remove, ..Default::default() }];
        let entries = vec![AlterClientQuotasRequestEntryData { entity, ops, ..Default::default() }];
        let result = world
            .controller()
            .alter_client_quotas(&AlterClientQuotasRequest { entries, ..Default::default() });
        assert_eq!(world.commit(result).entries[0].error_code, ErrorCode::NONE);
        assert!(world.image().memory_bytes() >= empty_bytes + least_bytes);
    }
    assert_eq!(world.image().memory_bytes(), empty_bytes);
}

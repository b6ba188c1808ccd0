//! ACLs by resource pattern and principal, so that a decision reads only those that can apply to it.

use std::net::IpAddr;
use std::ops::Bound;
use std::sync::Arc;

use weir_protocol::messages::AccessControlEntryRecord;

use super::{AclFilter, HostPattern, Operation, Resource, WILDCARD, WILDCARD_PRINCIPAL, code};

/// The principal and address that a request comes from.
#[derive(Clone, Copy, Debug)]
pub struct Requester<'a> {
    principal: &'a str,
    host: IpAddr,
}

impl<'a> Requester<'a> {
    /// Creates a requester. `principal` has the form `<type>:<name>`.
    pub fn new(principal: &'a str, host: IpAddr) -> Self {
        Requester { principal, host }
    }
}

/// The ACLs' decision on one operation on one resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// An ACL allows the operation and none denies it.
    Allowed,
    /// An ACL denies the operation.
    Denied,
    /// The resource has ACLs, but none allows or denies this operation for this requester.
    NotAllowed,
    /// The resource has no ACL at all: `allow.everyone.if.no.acl.found` decides.
    NoAcls,
}

#[derive(Clone, Debug, PartialEq)]
struct Entry {
    acl: Arc<AccessControlEntryRecord>,
    host: HostPattern,
}

impl Entry {
    fn key(&self) -> (&str, [u8; 16]) {
        (&self.acl.principal, self.acl.id.0)
    }

    fn names(&self, operation: Operation) -> bool {
        self.acl.operation == code::ALL_OPERATIONS || self.acl.operation == operation as i8
    }
}

/// The ACLs of one resource pattern, sorted by principal and id. Never empty.
#[derive(Clone, Debug, Default, PartialEq)]
struct Entries(Arc<Vec<Entry>>);

impl Entries {
    fn of(&self, principal: &str) -> &[Entry] {
        let rest = &self.0[self.0.partition_point(|entry| entry.acl.principal.as_str() < principal)..];
        &rest[..rest.iter().take_while(|entry| entry.acl.principal == principal).count()]
    }

    fn applying_to<'a>(&'a self, who: Requester<'a>) -> impl Iterator<Item = &'a Entry> {
        self.of(who.principal)
            .iter()
            .chain(self.of(WILDCARD_PRINCIPAL))
            .filter(move |entry| entry.host.matches(who.host))
    }

    /// Whether an ACL with this permission names the operation itself, or all operations.
    fn state(&self, who: Requester<'_>, permission: i8, operation: Operation) -> bool {
        self.applying_to(who).any(|entry| entry.acl.permission_type == permission && entry.names(operation))
    }
}

type ByName = imbl::OrdMap<Arc<str>, Entries>;

/// All ACLs. Persistent: a clone is a snapshot and costs a pointer.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct AclIndex {
    /// The ACLs, keyed by resource type and pattern type.
    patterns: imbl::OrdMap<(i8, i8), ByName>,
}

impl AclIndex {
    /// Upper bound of the index's bytes for one ACL, without the copy of its resource name.
    pub(crate) const ENTRY_BYTES: usize = 3 * size_of::<Entry>() + 192;

    pub(crate) fn insert(&mut self, acl: Arc<AccessControlEntryRecord>) {
        let names = self.patterns.entry((acl.resource_type, acl.pattern_type)).or_default();
        let entries = Arc::make_mut(&mut names.entry(acl.resource_name.as_str().into()).or_default().0);
        let entry = Entry { host: HostPattern::parse(&acl.host), acl };
        if entries.is_empty() {
            entries.reserve_exact(1);
        }
        entries.insert(entries.partition_point(|other| other.key() < entry.key()), entry);
    }

    pub(crate) fn remove(&mut self, acl: &AccessControlEntryRecord) {
        let (kind, name) = ((acl.resource_type, acl.pattern_type), acl.resource_name.as_str());
        let Some(names) = self.patterns.get_mut(&kind) else { return };
        let Some(entries) = names.get_mut(name) else { return };
        let entries = Arc::make_mut(&mut entries.0);
        if let Ok(at) = entries.binary_search_by(|entry| entry.key().cmp(&(&acl.principal, acl.id.0))) {
            entries.remove(at);
            entries.shrink_to(2 * entries.len());
        }
        if entries.is_empty() {
            names.remove(name);
        }
        if names.is_empty() {
            self.patterns.remove(&kind);
        }
    }

    /// Whether an ACL exists that differs from `acl` only in its id.
    pub(crate) fn contains(&self, acl: &AccessControlEntryRecord) -> bool {
        let names = self.patterns.get(&(acl.resource_type, acl.pattern_type));
        names.and_then(|names| names.get(acl.resource_name.as_str())).is_some_and(|entries| {
            entries.of(&acl.principal).iter().any(|Entry { acl: other, .. }| {
                (&other.host, other.operation, other.permission_type)
                    == (&acl.host, acl.operation, acl.permission_type)
            })
        })
    }

    /// The ACLs that `filter` selects; those of one resource pattern are adjacent. If the filter has a name or a principal,
    /// only their ACLs are read.
    pub fn matching<'a>(
        &'a self,
        filter: AclFilter<'a>,
    ) -> impl Iterator<Item = &'a Arc<AccessControlEntryRecord>> {
        let name = filter.exact_name().map_or(Bound::Unbounded, Bound::Included);
        (self.patterns.values())
            .flat_map(move |names| names.range::<_, str>((name, name)))
            .flat_map(move |(_, entries)| filter.principal.map_or(&entries.0[..], |it| entries.of(it)))
            .map(|entry| &entry.acl)
            .filter(move |acl| filter.matches(acl))
    }

    /// Decides whether the ACLs allow `who` to perform `operation` on `resource`. Any matching DENY wins, however specific
    /// the resource patterns are.
    pub fn decide(&self, who: Requester<'_>, operation: Operation, resource: Resource<'_>) -> Verdict {
        let (kind, name) = (resource.type_code(), resource.name());
        let literal = self.patterns.get(&(kind, code::LITERAL));
        let literals = [name, WILDCARD].into_iter().filter_map(|name| literal?.get(name));
        let mut verdict = Verdict::NoAcls;
        for entries in literals.chain(self.prefixes_of(kind, name)) {
            if verdict == Verdict::NoAcls {
                verdict = Verdict::NotAllowed;
            }
            for entry in entries.applying_to(who) {
                match entry.acl.permission_type {
                    code::ALLOW if entry.names(operation) || operation.is_implied_by(entry.acl.operation) => {
                        verdict = Verdict::Allowed;
                    }
                    code::DENY if entry.names(operation) => return Verdict::Denied,
                    _ => {}
                }
            }
        }
        verdict
    }

    /// Whether some topic pattern allows the operation and no denial covers all of that pattern (KIP-679).
    /// This reads every topic pattern in the worst case; only InitProducerId calls it.
    pub fn allows_on_some_topic(&self, who: Requester<'_>, operation: Operation) -> bool {
        let kind = Resource::Topic("").type_code();
        let denies = |entries: &Entries| entries.state(who, code::DENY, operation);
        let of = |pattern_type| self.patterns.get(&(kind, pattern_type));
        if of(code::LITERAL).and_then(|names| names.get(WILDCARD)).is_some_and(denies) {
            return false;
        }
        [code::LITERAL, code::PREFIXED].into_iter().any(|pattern_type| {
            of(pattern_type).into_iter().flatten().any(|(name, entries)| {
                let is_wildcard = pattern_type == code::LITERAL && &**name == WILDCARD;
                entries.state(who, code::ALLOW, operation)
                    && (is_wildcard || !(denies(entries) || self.prefixes_of(kind, name).any(denies)))
            })
        })
    }

    /// The ACLs of each prefixed resource pattern that matches `name`, longest pattern first.
    ///
    /// The search steps backwards through the sorted patterns. Any prefix of `name` that sorts before the nearest pattern is
    /// also a prefix of that pattern, so each step continues with the common prefix of `name` and that pattern.
    fn prefixes_of<'a>(&'a self, kind: i8, name: &'a str) -> impl Iterator<Item = &'a Entries> {
        let prefixed = self.patterns.get(&(kind, code::PREFIXED));
        let mut rest = Some(name);
        std::iter::from_fn(move || {
            loop {
                let name = rest?;
                let (nearest, entries) = prefixed?.get_prev(name)?;
                if name.starts_with(&**nearest) {
                    rest = nearest.char_indices().next_back().map(|(last, _)| &name[..last]);
                    return Some(entries);
                }
                let common = name.chars().zip(nearest.chars()).take_while(|(a, b)| a == b);
                rest = Some(&name[..common.map(|(a, _)| a.len_utf8()).sum()]);
            }
        })
    }
}

//! Says who is behind a holder's largest entries: client ids, addresses, topics or group ids.
//!
//! Only the fields in [`NAMED`] are read, so no record and no credential can reach a report.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::io;

use super::choice::Choice;
use super::objects::Graph;
use super::tree::{ROOT, Tree};
use super::{Source, Sources, short};
use crate::hprof::Origin;
use crate::known_holders::is_kafka;
use crate::pattern::pattern;
use crate::secrets::redact;

/// How many of the largest entries of a collection in a heap dump are examined for a client id, address, topic or group id.
const SAMPLE: usize = 1_000;
const MAX_SOURCES: usize = 3;
/// How many ancestors of an entry are searched for an entry of the same class, such as that of an outer map.
const MAX_NESTING: usize = 12;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SourceKind {
    Topic,
    GroupId,
    TransactionalId,
    ClientId,
    Address,
    Store,
}

/// Where to find names in a heap dump. Each row has a Kafka class, the path of fields from it to a name, and the kind of
/// that name.
const NAMED: [(&str, &[&str], SourceKind); 20] = [
    ("ProducerStateManager", &["topicPartition", "topic"], SourceKind::Topic),
    ("GroupMetadata", &["groupId"], SourceKind::GroupId),
    ("ClassicGroup", &["groupId"], SourceKind::GroupId),
    ("ModernGroup", &["groupId"], SourceKind::GroupId),
    ("TimelineHashMap$TimelineHashMapEntry", &["key"], SourceKind::GroupId),
    ("TransactionMetadata", &["transactionalId"], SourceKind::TransactionalId),
    ("NetworkReceive", &["source"], SourceKind::Address),
    ("RequestChannel$Request", &["context", "header", "data", "clientId"], SourceKind::ClientId),
    ("NetworkClient", &["clientId"], SourceKind::ClientId),
    ("CachedPartition", &["topic"], SourceKind::Topic),
    ("FetchSession$CachedPartition", &["topic"], SourceKind::Topic),
    ("CompletedFetch", &["partition", "topic"], SourceKind::Topic),
    ("ProducerBatch", &["topicPartition", "topic"], SourceKind::Topic),
    ("ConsumerRecord", &["topic"], SourceKind::Topic),
    ("ConnectRecord", &["topic"], SourceKind::Topic),
    ("NamedCache", &["name"], SourceKind::Store),
    ("InMemoryKeyValueStore", &["name"], SourceKind::Store),
    ("InMemoryWindowStore", &["name"], SourceKind::Store),
    ("InMemorySessionStore", &["name"], SourceKind::Store),
    ("MemoryLRUCache", &["name"], SourceKind::Store),
];

#[derive(Clone, Default)]
struct Sample {
    bytes: u64,
    largest: BinaryHeap<Reverse<(u64, u32)>>,
}

/// Finds the clients, addresses, topics or groups behind each holder's entries. `has_groups` says which holders have maps
/// keyed by group id.
pub(super) fn of(
    origin: &Origin,
    graph: &Graph<'_>,
    tree: &Tree<'_>,
    choice: &Choice,
    has_groups: &[bool],
) -> io::Result<Vec<Option<Sources>>> {
    let classes = graph.classes;
    let row_of = |class: u32| {
        let name = Some(classes.name(class)).filter(|name| is_kafka(name))?;
        NAMED.iter().position(|(named, ..)| *named == short(&name)).map(|row| row as u8)
    };
    let declared: Vec<_> = (0..classes.layouts.len() as u32).map(row_of).collect();
    let inherited = |class: u32| classes.lineage(class).find_map(|class| declared[class as usize]);
    let rows: Vec<_> = (0..classes.layouts.len() as u32).map(inherited).collect();
    let holder_of = |object: u32| choice.holder_of[tree.mark[object as usize] as usize];
    let mut samples = vec![vec![Sample::default(); NAMED.len()]; choice.holders.len()];
    for object in tree.objects() {
        let Some(row) = rows[graph.class(object) as usize].map(usize::from) else { continue };
        let children =
            graph.references(object).iter().filter(|child| tree.parent[**child as usize] == object);
        let main = children.max_by_key(|child| tree.below[**child as usize]);
        let Some(holder) = main.and_then(|child| holder_of(*child)).or(holder_of(object)).map(usize::from)
        else {
            continue;
        };
        if NAMED[row].1 == ["key"] {
            let parent = |object: &u32| Some(tree.parent[*object as usize]).filter(|parent| *parent != ROOT);
            let mut above = std::iter::successors(parent(&object), parent).take(MAX_NESTING);
            let is_nested = above.any(|outer| {
                graph.class(outer) == graph.class(object) && holder_of(outer) == holder_of(object)
            });
            if is_nested || !has_groups[holder] {
                continue;
            }
        }
        // Count the string of a group id or transactional id towards the bytes of the object that it identifies, although
        // the graph search usually reaches that string first as a map key.
        let id = matches!(NAMED[row].2, SourceKind::GroupId | SourceKind::TransactionalId)
            .then(|| graph.field(object, NAMED[row].1[0]))
            .flatten()
            .filter(|id| tree.parent[*id as usize] != object);
        let bytes = tree.below[object as usize].saturating_add(id.map_or(0, |id| tree.below[id as usize]));
        let sample = &mut samples[holder][row];
        sample.bytes = sample.bytes.saturating_add(bytes);
        if sample.largest.len() < SAMPLE {
            sample.largest.push(Reverse((bytes, object)));
        } else if let Some(mut least) = sample.largest.peek_mut().filter(|least| least.0.0 < bytes) {
            *least = Reverse((bytes, object));
        }
    }
    // For each collection entry whose name will be read from the dump, collect its holder, its kind and its size.
    let (mut entries, mut names) = (Vec::new(), Vec::new());
    for (holder, samples) in samples.iter().enumerate() {
        let best = samples.iter().zip(NAMED).max_by_key(|(sample, _)| sample.bytes);
        let Some((sample, (_, fields, kind))) =
            best.filter(|(sample, _)| sample.bytes >= choice.holders[holder].1 / 4)
        else {
            continue;
        };
        for &Reverse((bytes, object)) in &sample.largest {
            entries.push((holder, kind, bytes));
            names.push(
                fields.iter().try_fold(object, |object, field| graph.field(object, field)).unwrap_or(0),
            );
        }
    }
    let named: Vec<_> = entries.into_iter().zip(graph.texts(origin, &names)?).collect();
    let mut found = vec![None; choice.holders.len()];
    for same in named.chunk_by(|one, other| one.0.0 == other.0.0) {
        let (holder, kind, _) = same[0].0;
        found[holder] = summarize(kind, same.iter().map(|((.., bytes), name)| (name.as_deref(), *bytes)));
    }
    Ok(found)
}

fn summarize<'a>(
    kind: SourceKind,
    entries: impl ExactSizeIterator<Item = (Option<&'a str>, u64)>,
) -> Option<Sources> {
    let examined = entries.len() as u64;
    let mut sources: BTreeMap<String, Source> = BTreeMap::new();
    for (name, bytes) in entries {
        // Skip names without a readable character, because a redacted heap dump replaces every character with zero.
        let Some(name) = name.filter(|name| name.chars().any(|c| c != '\u{fffd}')) else { continue };
        let Some(shared) = shared_part(kind, name) else { continue };
        let exact = if kind == SourceKind::Address { &shared } else { name };
        let exact = redact(exact).into_owned();
        let source = sources.entry(shared.clone()).or_insert_with(|| Source {
            name: exact.clone(),
            entries: 0,
            bytes: 0,
        });
        if source.name != exact {
            source.name = redact(&format!("{shared}*")).into_owned();
        }
        source.entries += 1;
        source.bytes = source.bytes.saturating_add(bytes);
    }
    let mut largest: Vec<_> = sources.into_values().collect();
    largest.sort_by_key(|source| Reverse(source.bytes));
    largest.truncate(MAX_SOURCES);
    (!largest.is_empty()).then_some(Sources { kind, examined, largest })
}

/// Returns the part of a name by which entries from the same source are grouped: the remote host of a connection id, or the
/// part of another id before its generated suffix.
fn shared_part(kind: SourceKind, name: &str) -> Option<String> {
    let part = match kind {
        // A broker's connection id is `local:port-remote:port-number`. A client's is a node id, which is no address.
        SourceKind::Address => pattern!(r"^.+:\d+-(.+):\d+(?:-\d+)+$").captures(name)?.get(1)?.as_str(),
        SourceKind::Topic | SourceKind::Store => name,
        _ => {
            &name[..pattern!(r"[0-9a-f]{8}-[0-9a-f]{4}-|[0-9a-f]{12}|\d{3}|\d+$")
                .find(name)
                .map_or(name.len(), |suffix| suffix.start())]
        }
    };
    Some(part.to_owned())
}

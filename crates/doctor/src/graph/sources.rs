//! Says who is behind a holder's largest entries: client ids, addresses, topics or group ids.
//!
//! Only the fields in [`NAMED`] and the tags in [`TAGS`] are read, so no record and no credential can reach a report.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use std::io;

use super::choice::Choice;
use super::classes::Classes;
use super::objects::{Graph, MAX_NAME_BYTES};
use super::tree::Tree;
use super::{Source, Sources};
use crate::catalog::condition::SourceKind;
use crate::hprof::Origin;
use crate::pattern::pattern;
use crate::secrets::{readable_name, thread_name};

/// How many of the largest entries of a collection in a heap dump are examined for a client id, address, topic or group id.
const SAMPLE: usize = 1_000;
const MAX_SOURCES: usize = 3;
/// Objects that have few of a holder's bytes describe it only if there are this many of them.
const MIN_COUNT: u64 = 100;
/// How many ancestors of an entry are searched for an entry of the same class, such as that of an outer map.
const MAX_NESTING: usize = 12;
/// The most objects that are searched in the tags of one metric.
const MAX_TAG_OBJECTS: usize = 24;
/// Topics and stores are grouped by prefix only if there are more than this many.
const MAX_EXACT_NAMES: usize = 20;

/// Where to find names in a heap dump. Each row has a Kafka class, the path of fields from it to a name, and the kind of
/// that name. A row without a class applies to any other class of Kafka that has its field.
const NAMED: [(&str, &[&str], SourceKind); 33] = [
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
    ("KafkaChannel", &["id"], SourceKind::Address),
    ("WorkerTask", &["id", "connector"], SourceKind::Connector),
    ("CreatePartitionsRequestData$CreatePartitionsTopic", &["name"], SourceKind::Topic),
    ("CreateTopicsRequestData$CreatableTopic", &["name"], SourceKind::Topic),
    ("TopicImage", &["name"], SourceKind::Topic),
    ("MetricName", &["tags"], SourceKind::ClientId),
    ("", &["transactionalId"], SourceKind::TransactionalId),
    ("", &["groupId"], SourceKind::GroupId),
    ("", &["topicPartition", "topic"], SourceKind::Topic),
    ("", &["topic"], SourceKind::Topic),
    ("", &["topicName"], SourceKind::Topic),
    ("", &["clientId"], SourceKind::ClientId),
    ("", &["connectionId"], SourceKind::Address),
];

/// The tags of a metric that say whose it is.
const TAGS: [(&str, SourceKind); 9] = [
    ("node-id", SourceKind::Node),
    ("task-id", SourceKind::Task),
    ("thread-id", SourceKind::Thread),
    ("connector", SourceKind::Connector),
    ("ip", SourceKind::Address),
    ("user", SourceKind::User),
    ("topic", SourceKind::Topic),
    ("clientId", SourceKind::ClientId),
    ("client-id", SourceKind::ClientId),
];
/// The class that names the metrics of a broker's own registry. It has its tags in the name of its MBean.
const YAMMER_NAME: &str = "com.yammer.metrics.core.MetricName";

/// The keys of other common tags, in [`letters`]. Their values are never shown.
const OTHER_TAGS: [&str; 14] = [
    "uri",
    "url",
    "path",
    "method",
    "status",
    "outcome",
    "exception",
    "error",
    "host",
    "region",
    "name",
    "id",
    "partition",
    "kafkaversion",
];

/// A name without the separators and the case in which libraries differ.
fn letters(name: &str) -> String {
    name.replace(['.', '_', '-'], "").to_ascii_lowercase()
}

/// Whether a report may show the key of a metric's tag. An application can make keys from its data.
pub(super) fn is_known_tag(key: &str) -> bool {
    let key = letters(key);
    OTHER_TAGS.contains(&&*key) || TAGS.iter().any(|(tag, _)| letters(tag) == key)
}

/// Whether a field of one of Kafka's classes, or else a metric's tag, has a known kind of id. An application's
/// users and addresses may be personal data.
pub(super) fn is_id(name: &str, is_tag: bool) -> bool {
    match is_tag {
        true => TAGS.iter().any(|(tag, kind)| {
            letters(tag) == letters(name) && !matches!(kind, SourceKind::Address | SourceKind::User)
        }),
        false => NAMED.iter().any(|(class, fields, kind)| {
            class.is_empty() && *fields == [name] && *kind != SourceKind::Address
        }),
    }
}

/// For each class, its row in [`NAMED`].
pub(super) struct Named(Vec<Option<u8>>);

impl Named {
    pub(super) fn of(classes: &Classes) -> Self {
        let listed =
            classes.by_kafka_class(|_, name| NAMED.iter().position(|row| row.0 == name).map(|row| row as u8));
        let others = classes.by_kafka_class(|class, _| {
            let has = |field| {
                classes.census.classes[class as usize]
                    .fields
                    .clone()
                    .any(|label| classes.member(label) == field)
            };
            NAMED.iter().position(|(name, fields, _)| name.is_empty() && has(fields[0])).map(|row| row as u8)
        });
        let metric = NAMED.iter().position(|row| row.1 == ["tags"]).map(|row| row as u8);
        let rows = (0..).zip(listed).zip(others);
        Self(
            rows.map(|((class, listed), other)| {
                listed.or(other).or(metric.filter(|_| classes.name(class) == YAMMER_NAME))
            })
            .collect(),
        )
    }

    fn row(&self, graph: &Graph<'_>, object: u32) -> Option<usize> {
        self.0[graph.class(object) as usize].map(usize::from)
    }

    /// The names of those `objects` that have one of a wanted kind.
    pub(super) fn names(
        &self,
        origin: &Origin,
        graph: &Graph<'_>,
        objects: impl Iterator<Item = u32>,
        is_wanted: impl Fn(SourceKind) -> bool,
    ) -> io::Result<impl Iterator<Item = (SourceKind, String)>> {
        let rows = objects.filter_map(|object| Some((object, NAMED[self.row(graph, object)?])));
        let rows = rows.filter(|(_, (_, fields, kind))| *fields != ["key"] && is_wanted(*kind)).take(SAMPLE);
        let (kinds, names): (Vec<_>, Vec<_>) =
            rows.map(|(object, (_, fields, kind))| (kind, follow(graph, object, fields))).unzip();
        let names = kinds.into_iter().zip(graph.texts(origin, &names, MAX_NAME_BYTES)?);
        Ok(names.filter_map(|(kind, name)| Some((kind, shown(kind, &name?)?))))
    }
}

pub(super) fn follow(graph: &Graph<'_>, object: u32, fields: &[&str]) -> u32 {
    fields.iter().try_fold(object, |object, field| graph.field(object, field)).unwrap_or(0)
}

pub(super) fn thread_names(
    origin: &Origin,
    graph: &Graph<'_>,
    threads: &[u32],
) -> io::Result<Vec<Option<String>>> {
    // A subclass of `Thread` may have a field `name` too, and its fields come first.
    let name = |thread: &u32| {
        let slot = graph
            .classes
            .slots(graph.layout(*thread))
            .iter()
            .rposition(|slot| graph.classes.member(slot.label) == "name");
        slot.map_or(0, |slot| graph.references(*thread)[slot])
    };
    let names = graph.texts(origin, &threads.iter().map(name).collect::<Vec<_>>(), MAX_NAME_BYTES)?;
    Ok(names.into_iter().map(|name| thread_name(&name?)).collect())
}

/// The sources of a holder's entries and, if those are metrics, the group that most of them are in.
pub(super) type Behind = (Option<Sources>, Option<String>);

#[derive(Clone, Default)]
struct Sample {
    count: u64,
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
    named: &Named,
    has_groups: &[bool],
) -> io::Result<Vec<Behind>> {
    let holder_of = |object: u32| choice.holder_of[tree.mark[object as usize] as usize];
    let mut samples = vec![vec![Sample::default(); NAMED.len()]; choice.holders.len()];
    for object in tree.objects() {
        let Some(row) = named.row(graph, object) else { continue };
        let children =
            graph.references(object).iter().filter(|child| tree.parent[**child as usize] == object);
        let main = children.max_by_key(|child| tree.below[**child as usize]);
        let Some(holder) = main.and_then(|child| holder_of(*child)).or(holder_of(object)).map(usize::from)
        else {
            continue;
        };
        if NAMED[row].1 == ["key"] {
            let mut above = tree.ancestors(object).skip(1).take(MAX_NESTING);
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
        sample.count += 1;
        // Metrics have about the same size, so a hash of the index picks a sample from all of them.
        let rank = if NAMED[row].1 == ["tags"] { object.wrapping_mul(0x9e37_79b1).into() } else { bytes };
        if sample.largest.len() < SAMPLE {
            sample.largest.push(Reverse((rank, object)));
        } else if let Some(mut least) = sample.largest.peek_mut().filter(|least| least.0.0 < rank) {
            *least = Reverse((rank, object));
        }
    }
    let mut found = Vec::new();
    for (samples, &(_, all_bytes)) in samples.iter().zip(&choice.holders) {
        // Objects that have much of the holder's bytes say most about it. Otherwise the most frequent ones do.
        let best = samples.iter().zip(NAMED).max_by_key(|(sample, (class, ..))| {
            ((sample.bytes >= all_bytes / 4).then_some((!class.is_empty(), sample.bytes)), sample.count)
        });
        let Some((sample, (_, fields, kind))) =
            best.filter(|(sample, _)| sample.bytes >= all_bytes / 4 || sample.count >= MIN_COUNT)
        else {
            found.push((None, None));
            continue;
        };
        let (sizes, objects): (Vec<_>, Vec<_>) = sample.largest.iter().map(|entry| entry.0).unzip();
        found.push(match fields {
            ["tags"] => of_metrics(origin, graph, &objects, all_bytes / sample.count.max(1))?,
            _ => {
                let names: Vec<_> = objects.iter().map(|object| follow(graph, *object, fields)).collect();
                (summarize(kind, &graph.texts(origin, &names, MAX_NAME_BYTES)?, sizes.into_iter()), None)
            }
        });
    }
    Ok(found)
}

/// Says whose these metrics are: by their most frequent group, and by the tag that has the most values.
fn of_metrics(origin: &Origin, graph: &Graph<'_>, metrics: &[u32], each_bytes: u64) -> io::Result<Behind> {
    let texts = |objects: &[u32]| graph.texts(origin, objects, MAX_NAME_BYTES);
    let field = |names: &[&str]| -> Vec<_> {
        metrics.iter().filter_map(|metric| names.iter().find_map(|name| graph.field(*metric, name))).collect()
    };
    let entries = field(&["tags"])
        .into_iter()
        .flat_map(|map| graph.map_entries(map, MAX_TAG_OBJECTS).into_iter().take(MAX_TAG_OBJECTS / 3));
    let (keys, values): (Vec<_>, Vec<_>) = entries.unzip();
    let is_listed =
        |(key, _): &(Option<String>, u32)| TAGS.iter().any(|(tag, _)| key.as_deref() == Some(tag));
    let (keys, values): (Vec<_>, Vec<_>) = texts(&keys)?.into_iter().zip(values).filter(is_listed).unzip();
    let mut tags: Vec<_> = keys.into_iter().flatten().zip(texts(&values)?).collect();
    for bean in texts(&field(&["mBeanName"]))?.into_iter().flatten() {
        let pairs = bean.split(',').filter_map(|pair| pair.split_once('='));
        tags.extend(pairs.map(|(key, value)| (key.to_owned(), Some(value.to_owned()))));
    }
    let mut best = (0, None);
    for (tag, kind) in TAGS {
        let names: Vec<_> = tags.iter().filter(|(key, _)| key == tag).map(|(_, name)| name.clone()).collect();
        let distinct = names.iter().collect::<BTreeSet<_>>().len();
        // A tag that few of the metrics have does not describe them.
        if distinct >= best.0 && names.len() >= metrics.len() / 10 {
            best = (distinct, summarize(kind, &names, std::iter::repeat(each_bytes)));
        }
    }
    let mut groups = texts(&field(&["type", "group"]))?;
    groups.sort_unstable();
    let group = groups.chunk_by(|one, other| one == other).max_by_key(|same| same.len());
    Ok((
        best.1.map(|sources| Sources { examined: metrics.len() as u64, is_sample: true, ..sources }),
        group.and_then(|same| readable_name(same[0].as_ref()?)),
    ))
}

fn summarize(
    kind: SourceKind,
    names: &[Option<String>],
    sizes: impl Iterator<Item = u64> + Clone,
) -> Option<Sources> {
    let mut by_name = BTreeMap::<_, u64>::new();
    for (name, bytes) in names.iter().zip(sizes.clone()) {
        let sum = by_name.entry(name).or_default();
        *sum = sum.saturating_add(bytes);
    }
    let (distinct, all_bytes) = (by_name.len(), by_name.values().copied().fold(0, u64::saturating_add));
    let is_exact = kind == SourceKind::Address
        || (matches!(kind, SourceKind::Topic | SourceKind::Store) && distinct <= MAX_EXACT_NAMES);
    let mut sources: BTreeMap<String, Source> = BTreeMap::new();
    for (name, bytes) in names.iter().zip(sizes) {
        let Some(name) = name.as_ref().and_then(|name| shown(kind, name)) else { continue };
        // Entries from the same source have the same name before its generated suffix.
        let suffix =
            pattern!(r"[0-9a-f]{8}-[0-9a-f]{4}-|[0-9a-f]{12}|\d{3}|\d+$").find(&name).filter(|_| !is_exact);
        let shared = &name[..suffix.map_or(name.len(), |suffix| suffix.start())];
        let source = sources.entry(shared.to_owned()).or_insert_with(|| Source {
            name: name.clone(),
            entries: 0,
            bytes: 0,
        });
        if source.name != name {
            source.name = format!("{shared}*");
        }
        source.entries += 1;
        source.bytes = source.bytes.saturating_add(bytes);
    }
    let mut largest: Vec<_> = sources.into_values().collect();
    largest.sort_by_key(|source| Reverse(source.bytes));
    largest.truncate(MAX_SOURCES);
    (!largest.is_empty()).then_some(Sources {
        kind,
        examined: names.len() as u64,
        is_sample: false,
        names: distinct as u64,
        is_spread: by_name.values().all(|bytes| *bytes <= all_bytes / 4),
        largest,
    })
}

/// A name as a report shows it. Of a connection id, that is the remote host.
fn shown(kind: SourceKind, name: &str) -> Option<String> {
    if kind != SourceKind::Address || name.parse::<std::net::IpAddr>().is_ok() {
        return readable_name(name);
    }
    // A broker's connection id is `local:port-remote:port-number`. A client's is a node id, which is no address.
    readable_name(pattern!(r"^.+:\d+-(.+):\d+(?:-\d+)+$").captures(name)?.get(1)?.as_str())
}

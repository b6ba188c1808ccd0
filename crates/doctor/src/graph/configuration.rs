//! Reads Kafka's release, the settings in force and the numbers of clients from the objects of a dump.
//!
//! The value of a setting is read only if a finding uses that setting, so no secret leaves the dump. Input is untrusted.

use std::collections::BTreeMap;
use std::io;

use super::objects::{Graph, MAX_NAME_BYTES};
use super::tree::Tree;
use crate::catalog::{Process, affects_memory, is_named_in_fix};
use crate::hprof::Origin;
use crate::pattern::pattern;

/// The most objects of one class that are read.
const MAX_CONFIGS: usize = 64;
/// The most nodes, keys and values that are searched in one map.
pub(super) const MAX_MAP_OBJECTS: usize = 2_000;
const MAX_SETTINGS: usize = 256;
const MAX_LIST_OBJECTS: usize = 32;
const MAX_VALUE_CHARS: usize = 1_024;
const STREAMS_CACHE: &str = "statestore.cache.max.bytes";
const OLD_STREAMS_CACHE: &str = "cache.max.bytes.buffering";
const DEFAULT_STREAMS_CACHE_BYTES: i64 = 10 << 20;

#[derive(Debug, Clone)]
pub(crate) struct Configuration {
    pub(crate) process: Process,
    pub(crate) release: Option<String>,
    /// A broker's settings, or those of the clients and the framework in any other process. If clients differ, the largest
    /// value counts.
    pub(crate) settings: BTreeMap<String, String>,
    /// The brokers in the largest cluster that a client knows.
    pub(crate) brokers: u64,
    /// The part of `buffer.memory` that a producer has allocated, on average.
    pub(crate) pooled_bytes: Option<u64>,
    /// Whether a producer has a batch that it made by splitting a rejected one.
    pub(crate) has_split_batch: bool,
}

impl Configuration {
    pub(super) fn read(
        origin: &Origin,
        graph: &Graph<'_>,
        tree: &Tree<'_>,
        process: Process,
    ) -> io::Result<Self> {
        let names = [
            "SocketServer",
            "Cluster",
            "BufferPool",
            "ProducerBatch",
            "FetchConfig",
            "ShareFetchConfig",
            "Fetcher",
            "ProducerConfig",
            "WorkerConfig",
            "StreamsConfig",
            "WorkerConnector",
        ];
        let [servers, clusters, pools, batches, fetches, share_fetches, fetchers, frameworks @ ..] =
            instances(graph, tree, names, MAX_CONFIGS);
        let pooled_bytes = pooled_bytes(origin, graph, &pools)?;
        let flags: Vec<_> = batches.iter().map(|batch| (*batch, "isSplitBatch")).collect();
        let has_split_batch = graph.numbers(origin, &flags)?.into_iter().flatten().any(|flag| flag != 0);
        let mut found = Self {
            process,
            release: None,
            settings: BTreeMap::new(),
            brokers: 1,
            pooled_bytes,
            has_split_batch,
        };
        if process == Process::Broker {
            // A dynamic update replaces `currentConfig`.
            let config = servers.iter().find_map(|server| graph.field(*server, "config"));
            let current = config.map(|config| graph.field(config, "currentConfig").unwrap_or(config));
            found.read_configs(origin, graph, current.as_slice())?;
        } else {
            for configs in frameworks {
                found.read_configs(origin, graph, &configs)?;
            }
            // Streams falls back on the deprecated name of its cache's size.
            if let Some(size) = found.settings.remove(OLD_STREAMS_CACHE)
                && found.number(STREAMS_CACHE) == Some(DEFAULT_STREAMS_CACHE_BYTES)
            {
                found.settings.insert(STREAMS_CACHE.to_owned(), size);
            }
            let kept = [("maxBytes", "fetch.max.bytes"), ("maxPollRecords", "max.poll.records")];
            // A consumer does not keep its `ConsumerConfig`.
            let fields: Vec<_> = [fetches, share_fetches, fetchers]
                .iter()
                .flatten()
                .flat_map(|object| kept.map(|(field, _)| (*object, field)))
                .collect();
            for (value, (_, name)) in graph.numbers(origin, &fields)?.into_iter().zip(kept.iter().cycle()) {
                if let Some(value) = value {
                    found.insert(name, value.to_string());
                }
            }
        }
        for nodes in clusters.iter().filter_map(|cluster| graph.field(*cluster, "nodes")) {
            found.brokers = found.brokers.max(elements(graph, nodes, MAX_MAP_OBJECTS).len() as u64);
        }
        let version = graph.static_field("AppInfoParser", "VERSION");
        let version = graph.texts(origin, version.as_slice(), MAX_NAME_BYTES)?.pop().flatten();
        found.release = version.filter(|version| pattern!(r"^\d+\.\d+[\w.-]*$").is_match(version));
        Ok(found)
    }

    pub(crate) fn number(&self, name: &str) -> Option<i64> {
        self.settings.get(name)?.parse().ok()
    }

    fn insert(&mut self, name: &str, value: String) {
        if self.settings.len() < MAX_SETTINGS && value.parse().ok() >= self.number(name) {
            self.settings.insert(name.to_owned(), value);
        }
    }

    fn is_used(&self, name: &str) -> bool {
        let of_layout = [
            "process.roles",
            "listener.security.protocol.map",
            "controller.listener.names",
            "control.plane.listener.name",
            "offsets.topic.num.partitions",
        ];
        is_named_in_fix(name)
            || name == OLD_STREAMS_CACHE
            || (self.process == Process::Broker && (affects_memory(name) || of_layout.contains(&name)))
    }

    /// Reads instances of `AbstractConfig`. Their `values` are parsed and include the defaults, but only their `originals`
    /// have the settings of a single listener. A connector has its settings in `config`.
    fn read_configs(&mut self, origin: &Origin, graph: &Graph<'_>, configs: &[u32]) -> io::Result<()> {
        let mut used = Vec::new();
        for (field, prefix) in [("values", ""), ("originals", "listener.name."), ("config", "")] {
            let maps = configs.iter().filter_map(|config| graph.field(*config, field));
            let mut entries: Vec<_> = maps.flat_map(|map| graph.map_entries(map, MAX_MAP_OBJECTS)).collect();
            entries.sort_unstable();
            entries.dedup();
            let by_key: Vec<_> =
                entries.chunk_by(|one, other| one.0 == other.0).take(MAX_MAP_OBJECTS).collect();
            let keys: Vec<_> = by_key.iter().map(|same| same[0].0).collect();
            for (name, same) in graph.texts(origin, &keys, MAX_NAME_BYTES)?.into_iter().zip(by_key) {
                if let Some(name) = name.filter(|name| name.starts_with(prefix) && self.is_used(name)) {
                    let values = same.iter().take(MAX_SETTINGS - used.len());
                    used.extend(values.map(|(_, value)| (name.clone(), *value)));
                }
            }
        }
        let fields: Vec<_> = used.iter().map(|(_, value)| (*value, "value")).collect();
        for ((name, object), number) in used.iter().zip(graph.numbers(origin, &fields)?) {
            let value = match number {
                Some(number) if graph.classes.name(graph.class(*object)) == "java.lang.Boolean" => {
                    (number != 0).to_string()
                }
                Some(number) => number.to_string(),
                None => {
                    let parts = graph.texts(
                        origin,
                        &elements(graph, *object, MAX_LIST_OBJECTS),
                        2 * MAX_VALUE_CHARS,
                    )?;
                    parts.into_iter().flatten().collect::<Vec<_>>().join(",")
                }
            };
            // A value that may have been cut would be wrong.
            if (1..MAX_VALUE_CHARS).contains(&value.len()) {
                self.insert(name, value);
            }
        }
        Ok(())
    }
}

fn pooled_bytes(origin: &Origin, graph: &Graph<'_>, pools: &[u32]) -> io::Result<Option<u64>> {
    let fields: Vec<_> =
        pools.iter().flat_map(|pool| [(*pool, "totalMemory"), (*pool, "nonPooledAvailableMemory")]).collect();
    let numbers = graph.numbers(origin, &fields)?;
    let sum = numbers.chunks(2).try_fold(0_u64, |sum, pair| sum.checked_add(pair[0]?.abs_diff(pair[1]?)));
    Ok(sum.and_then(|sum| sum.checked_div(pools.len() as u64)))
}

/// The elements of a collection, or else the object itself.
fn elements(graph: &Graph<'_>, object: u32, limit: usize) -> Vec<u32> {
    let mut all = graph.contents(object, if graph.layout(object).is_container { limit } else { 1 });
    all.retain(|object| !graph.layout(*object).is_container);
    all
}

/// The first `limit` live instances of each of these classes of Kafka, including those of subclasses.
pub(super) fn instances<const N: usize>(
    graph: &Graph<'_>,
    tree: &Tree<'_>,
    names: [&str; N],
    limit: usize,
) -> [Vec<u32>; N] {
    let places = graph
        .classes
        .by_kafka_class(|_, class| names.iter().position(|name| *name == class).map(|place| place as u8));
    let mut found = [const { Vec::new() }; N];
    for object in tree.objects() {
        if let Some(place) = places[graph.class(object) as usize].map(usize::from)
            && found[place].len() < limit
        {
            found[place].push(object);
        }
    }
    found
}

/// Whether the JVM ran without `-XX:MaxDirectMemorySize`. Its limit of direct memory is then the size of its heap.
pub(super) fn has_default_direct_limit(origin: &Origin, graph: &Graph<'_>) -> io::Result<bool> {
    let Some(saved) = graph.static_field("VM", "savedProps") else { return Ok(false) };
    if graph.contents(saved, MAX_MAP_OBJECTS).len() == MAX_MAP_OBJECTS {
        return Ok(false);
    }
    let (keys, values): (Vec<_>, Vec<_>) = graph.map_entries(saved, MAX_MAP_OBJECTS).into_iter().unzip();
    let keys = graph.texts(origin, &keys, MAX_NAME_BYTES)?;
    let value =
        |name: &str| keys.iter().position(|key| key.as_deref() == Some(name)).map(|place| values[place]);
    // Older JDKs store -1 for the default.
    let limit = graph.texts(origin, value("sun.nio.MaxDirectMemorySize").as_slice(), MAX_NAME_BYTES)?;
    Ok(value("java.home").is_some() && limit.iter().all(|limit| limit.as_deref() == Some("-1")))
}

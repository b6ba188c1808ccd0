//! Finds the consumers and producers in a dump: who created each, its settings, and how much it holds.
//!
//! Of a configuration, only the names of memory settings and the aliases of MirrorMaker's clusters leave the dump. Input is
//! untrusted.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use super::configuration::{MAX_MAP_OBJECTS, instances};
use super::objects::{Graph, MAX_NAME_BYTES};
use super::tree::Tree;
use crate::catalog::Side;
use crate::hprof::Origin;
use crate::secrets::readable_name;

/// The most objects of one class that are read.
const MAX_CLIENTS: usize = 256;
/// The most objects that are read of one client.
const MAX_PARTS: usize = 16;
/// The fields that lead from a client to its records and its settings.
const PARTS: [&str; 10] = [
    "delegate",
    "fetcher",
    "fetchBuffer",
    "fetchConfig",
    "client",
    "selector",
    "accumulator",
    "free",
    "sender",
    "fetchCollector",
];
/// The fields in which those parts keep the settings.
const SETTINGS: [(&str, &str); 5] = [
    ("maxBytes", "fetch.max.bytes"),
    ("fetchSize", "max.partition.fetch.bytes"),
    ("maxPollRecords", "max.poll.records"),
    ("totalMemory", "buffer.memory"),
    ("poolableSize", "batch.size"),
];

/// The code that has created a client, which decides where the client's settings come from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Creator {
    /// A Connect worker, for one of its tasks.
    Worker,
    /// MirrorMaker's connector, for the source cluster.
    Mirror,
    /// Kafka Streams, with the prefix that only this kind of consumer has.
    Streams(&'static str),
    /// A framework, for its own offsets and state. The user's records do not pass through such a client.
    Bookkeeping,
}

/// The classes of Kafka that create clients.
const CREATORS: [&str; 7] = [
    "WorkerTask",
    "MirrorSourceTask",
    "StreamThread",
    "GlobalStreamThread",
    "StreamsProducer",
    "KafkaBasedLog",
    "OffsetSyncWriter",
];
/// For each of those classes, the fields in which it keeps its clients.
const CREATED: [&[(&str, Creator)]; 7] = [
    &[("consumer", Creator::Worker), ("producer", Creator::Worker)],
    &[("consumer", Creator::Mirror), ("offsetProducer", Creator::Bookkeeping)],
    &[("mainConsumer", Creator::Streams("main.")), ("restoreConsumer", Creator::Streams("restore."))],
    &[("globalConsumer", Creator::Streams("global."))],
    &[("producer", Creator::Streams(""))],
    &[("consumer", Creator::Bookkeeping), ("producer", Creator::Bookkeeping)],
    &[("offsetProducer", Creator::Bookkeeping)],
];

#[derive(Debug, Clone)]
pub(crate) struct Client {
    pub(crate) side: Side,
    pub(crate) id: Option<String>,
    /// `None` if an application or a library has created the client.
    pub(crate) creator: Option<Creator>,
    pub(crate) connector: Option<String>,
    /// The aliases of the source and the target cluster, in a MirrorMaker that runs from a properties file.
    pub(crate) flow: Option<[String; 2]>,
    /// The keys, with their prefixes, under which the creator's configuration has a client's memory settings.
    pub(crate) written: BTreeSet<String>,
    /// Whether the dump has the connector's configuration. In distributed mode, only one of the workers has it.
    pub(crate) has_connector_config: bool,
    /// The values in force.
    pub(crate) settings: BTreeMap<&'static str, u64>,
    /// The most bytes that one part of the client reaches.
    pub(crate) held_bytes: u64,
}

struct Reader<'a> {
    origin: &'a Origin,
    graph: &'a Graph<'a>,
}

pub(super) fn read(origin: &Origin, graph: &Graph<'_>, tree: &Tree<'_>) -> io::Result<Vec<Client>> {
    let names = [
        "KafkaConsumer",
        "KafkaShareConsumer",
        "KafkaProducer",
        "WorkerConnector",
        "MirrorMakerConfig",
        "StreamsConfig",
    ];
    let [consumers, sharers, producers, connectors, mirrors, streams] =
        instances(graph, tree, names, MAX_CLIENTS);
    let sides = [(consumers, Side::Consumer), (sharers, Side::Consumer), (producers, Side::Producer)];
    let objects: Vec<_> =
        sides.iter().flat_map(|(all, side)| all.iter().map(|object| (*object, *side))).collect();
    if objects.is_empty() {
        return Ok(Vec::new());
    }
    let reader = Reader { origin, graph };
    let mut clients = reader.clients(tree, &objects)?;
    let creators = instances(graph, tree, CREATORS, MAX_CLIENTS);
    let mut tasks = Vec::new();
    for (client, (object, _)) in clients.iter_mut().zip(&objects) {
        let found = creator(graph, &creators, *object);
        client.creator = found.map(|(_, creator)| creator);
        let runs = |task: &&u32| {
            found.is_some_and(|(owner, _)| **task == owner || graph.field(**task, "task") == Some(owner))
        };
        tasks.push(creators[0].iter().find(runs).copied().unwrap_or(0));
    }
    let aliases =
        reader.entries(&reader.follow(&tasks, &["taskConfig"]), |key| key.ends_with(".cluster.alias"))?;
    let connector_names = reader.names(&reader.follow(&connectors, &["connName"]))?;
    let of_connectors = reader.entries(&reader.follow(&connectors, &["config"]), is_setting)?;
    let of_files = reader
        .entries(&reader.follow(&[mirrors.as_slice(), &streams].concat(), &["originals"]), is_setting)?;
    let names = reader.names(&reader.follow(&tasks, &["id", "connector"]))?;
    for ((client, connector), aliases) in clients.iter_mut().zip(names).zip(aliases) {
        let alias = |key: &str| readable_name(aliases.get(key)?);
        let flow = alias("source.cluster.alias").zip(alias("target.cluster.alias"));
        client.flow = flow.filter(|_| !mirrors.is_empty()).map(<[String; 2]>::from);
        let own = connector_names
            .iter()
            .zip(&of_connectors)
            .filter(|(name, _)| name.is_some() && **name == connector);
        client.has_connector_config = own.clone().next().is_some();
        client.written =
            own.map(|(_, entries)| entries).chain(&of_files).flat_map(BTreeMap::keys).cloned().collect();
        client.connector = connector;
    }
    Ok(clients)
}

fn is_setting(key: &str) -> bool {
    SETTINGS.iter().any(|(_, name)| key.ends_with(name))
}

/// The object that has created `client`, and its kind. `creators` has the instances of [`CREATORS`].
fn creator(graph: &Graph<'_>, creators: &[Vec<u32>], client: u32) -> Option<(u32, Creator)> {
    creators.iter().zip(CREATED).find_map(|(owners, fields)| {
        // A field may wrap its client in an `Optional`.
        let is_client = |value: u32| value == client || graph.field(value, "value") == Some(client);
        owners.iter().find_map(|owner| {
            let (_, creator) =
                fields.iter().find(|(field, _)| graph.field(*owner, field).is_some_and(is_client))?;
            Some((*owner, *creator))
        })
    })
}

impl Reader<'_> {
    /// What the objects of the clients themselves show.
    fn clients(&self, tree: &Tree<'_>, objects: &[(u32, Side)]) -> io::Result<Vec<Client>> {
        let graph = self.graph;
        let parts: Vec<_> = objects.iter().map(|(object, _)| self.parts(*object)).collect();
        let id = |parts: &Vec<u32>| parts.iter().find_map(|part| graph.field(*part, "clientId")).unwrap_or(0);
        let ids = self.names(&parts.iter().map(id).collect::<Vec<_>>())?;
        let fields: Vec<_> =
            parts.iter().flatten().flat_map(|part| SETTINGS.map(|(field, _)| (*part, field))).collect();
        let mut numbers = graph.numbers(self.origin, &fields)?.into_iter().zip(SETTINGS.iter().cycle());
        let clients = objects.iter().zip(&parts).zip(ids).map(|(((_, side), parts), id)| {
            let own = numbers.by_ref().take(parts.len() * SETTINGS.len());
            Client {
                side: *side,
                id,
                creator: None,
                connector: None,
                flow: None,
                written: BTreeSet::new(),
                has_connector_config: false,
                settings: own
                    .filter_map(|(value, (_, name))| Some((*name, u64::try_from(value?).ok()?)))
                    .collect(),
                held_bytes: parts.iter().map(|part| tree.below[*part as usize]).max().unwrap_or(0),
            }
        });
        Ok(clients.collect())
    }

    fn parts(&self, client: u32) -> Vec<u32> {
        let (mut parts, mut next) = (vec![client], 0);
        while let Some(&part) = parts.get(next) {
            for value in PARTS.iter().filter_map(|field| self.graph.field(part, field)) {
                if parts.len() < MAX_PARTS && !parts.contains(&value) {
                    parts.push(value);
                }
            }
            next += 1;
        }
        parts
    }

    /// For each object, the end of a path of fields, or null.
    fn follow(&self, objects: &[u32], fields: &[&str]) -> Vec<u32> {
        objects.iter().map(|object| super::sources::follow(self.graph, *object, fields)).collect()
    }

    fn names(&self, objects: &[u32]) -> io::Result<Vec<Option<String>>> {
        let texts = self.graph.texts(self.origin, objects, MAX_NAME_BYTES)?;
        Ok(texts.into_iter().map(|text| readable_name(&text?)).collect())
    }

    /// For each map, its first entries with a wanted key. A value that is no string is empty.
    fn entries(
        &self,
        maps: &[u32],
        is_wanted: fn(&str) -> bool,
    ) -> io::Result<Vec<BTreeMap<String, String>>> {
        // The limit on the entries applies to all maps together.
        let all = maps.iter().enumerate().flat_map(|(index, map)| {
            self.graph
                .map_entries(*map, MAX_MAP_OBJECTS)
                .into_iter()
                .map(move |(key, value)| (key, (index, value)))
        });
        let (keys, values): (Vec<_>, Vec<_>) = all.take(8 * MAX_MAP_OBJECTS).unzip();
        let named = self.graph.texts(self.origin, &keys, MAX_NAME_BYTES)?.into_iter().zip(values);
        let wanted = named
            .filter_map(|(key, (index, value))| Some(((index, key.filter(|key| is_wanted(key))?), value)));
        let (keys, values): (Vec<_>, Vec<_>) = wanted.take(MAX_CLIENTS).unzip();
        let mut found = vec![BTreeMap::new(); maps.len()];
        for ((index, key), value) in
            keys.into_iter().zip(self.graph.texts(self.origin, &values, MAX_NAME_BYTES)?)
        {
            found[index].insert(key, value.unwrap_or_default());
        }
        Ok(found)
    }
}

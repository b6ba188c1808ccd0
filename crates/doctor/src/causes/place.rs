//! Finds the clients that hold a holder's bytes, and the key and the file from which each takes a setting.

use std::collections::{BTreeMap, BTreeSet};

use crate::catalog::Side;
use crate::graph::{Client, Creator};
use crate::language::{Text, text};
use crate::model::Model;
use crate::pattern::{groups, pattern};

/// Where a setting of some clients belongs.
#[derive(Debug)]
pub(crate) struct Place {
    pub(crate) prefix: String,
    /// The file or the configuration, or else the clients themselves.
    pub(crate) name: Text,
    /// The highest value that these clients have now.
    pub(crate) present: Option<u64>,
}

/// The clients of a kind that the user's records pass through.
pub(crate) fn carriers<'a>(model: &Model<'a>, side: Side) -> Vec<&'a Client> {
    let all = model.holders().into_iter().flat_map(|holders| &holders.clients);
    all.filter(|client| client.side == side && client.creator != Some(Creator::Bookkeeping)).collect()
}

/// The clients of a kind that the logs name, if there is no dump. A Connect worker names its tasks' clients after their connector.
fn logged(model: &Model<'_>, side: Side) -> Vec<Client> {
    let ids = model
        .details
        .clients
        .iter()
        .filter(|(is_consumer, _)| model.holders().is_none() && *is_consumer == (side == Side::Consumer));
    let clients = ids.map(|(_, id)| {
        let connector = groups::<1>(pattern!(r"^connector-(?:consumer|producer)-(.+)-\d+$"), id)
            .map(|[name]| name.to_owned());
        Client {
            side,
            id: Some(id.clone()),
            creator: connector.is_some().then_some(Creator::Worker),
            connector,
            flow: None,
            written: BTreeSet::new(),
            has_connector_config: false,
            settings: BTreeMap::new(),
            held_bytes: 0,
        }
    });
    // A worker also has clients for its own state, which its log does not distinguish from a connector's own clients.
    let (of_tasks, others): (Vec<_>, Vec<_>) = clients.partition(|client| client.creator.is_some());
    if of_tasks.is_empty() { others } else { of_tasks }
}

/// The places of the setting `name`, that of the client with the most bytes first. There is always one. A client that is idle
/// now counts too, because it may fill its buffers later.
pub(crate) fn places(model: &Model<'_>, side: Side, name: &str) -> Vec<Place> {
    let logged = logged(model, side);
    let mut clients: Vec<&Client> = carriers(model, side).into_iter().chain(&logged).collect();
    clients.sort_by_key(|client| std::cmp::Reverse(client.held_bytes));
    let mut found: Vec<(_, Vec<&Client>)> = Vec::new();
    for client in clients {
        let key = key(client, name);
        match found.iter_mut().find(|(other, _)| *other == key) {
            Some((_, same)) => same.push(client),
            None => found.push((key, vec![client])),
        }
    }
    if found.is_empty() {
        found.push((None, Vec::new()));
    }
    let places = found.into_iter().map(|(key, clients)| {
        let (prefix, place) = key.unwrap_or_else(|| (String::new(), named(side, &clients)));
        let present = clients.iter().filter_map(|client| client.settings.get(name).copied()).max();
        Place { prefix, name: place, present: present.or_else(|| model.present(name)) }
    });
    places.collect()
}

/// The prefix and the place under which the client's creator has the setting now, or else the usual ones.
fn key(client: &Client, name: &str) -> Option<(String, Text)> {
    let side = if client.side == Side::Consumer { "consumer" } else { "producer" };
    let connector = client.connector.as_ref().map_or(text!("the connector", "连接器"), |name| {
        text!("the connector \"{name}\"", "连接器 \"{name}\" ")
    });
    let mirror = text!("MirrorMaker's properties file", " MirrorMaker 的配置文件");
    let streams = text!("the configuration of Kafka Streams", " Kafka Streams 的配置");
    // The prefix that outranks the usual one, with its place; then the usual one, with its place.
    let (higher, place, usual) = match (client.creator?, &client.flow) {
        // The connector may override the setting, and only another override would then have an effect.
        (Creator::Worker, None) if !client.has_connector_config => {
            return Some((format!("{side}.override."), connector));
        }
        (Creator::Worker, None) => (
            format!("{side}.override."),
            connector,
            (format!("{side}."), text!("the worker's properties file", " Worker 的配置文件")),
        ),
        (Creator::Worker, Some([source, target])) => (
            format!("{source}->{target}.{side}.override."),
            mirror.clone(),
            (format!("{target}.{side}."), mirror),
        ),
        (Creator::Mirror, None) => return Some((format!("source.{side}."), connector)),
        (Creator::Mirror, Some([source, target])) => (
            format!("{source}->{target}.source.{side}."),
            mirror.clone(),
            (format!("{source}.{side}."), mirror),
        ),
        (Creator::Streams(role), _) => {
            (format!("{role}{side}."), streams.clone(), (format!("{side}."), streams))
        }
        (Creator::Bookkeeping, _) => return None,
    };
    Some(if client.written.contains(&format!("{higher}{name}")) { (higher, place) } else { usual })
}

fn named(side: Side, clients: &[&Client]) -> Text {
    let kind =
        if side == Side::Consumer { text!("consumer", "消费者") } else { text!("producer", "生产者") };
    match (clients.first().and_then(|client| client.id.as_ref()), clients.len().saturating_sub(1)) {
        (None, _) => text!("the {kind}", "{kind}"; kind),
        (Some(id), 0) => text!("the {kind} \"{id}\"", "{kind} \"{id}\" "; kind),
        (Some(id), more) => {
            text!("the {kind} \"{id}\" and {more} more", "{kind} \"{id}\" 及另外 {more} 个{kind}"; kind)
        }
    }
}

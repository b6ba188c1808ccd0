//! Finds out whether the Kafka clients in a dump are open or closed, and which code keeps them.
//!
//! Every client has one `Selector`, which outlives the client's own object if a thread or a metric refers to it. A client is
//! open or closed by the state of that selector. If no field keeps the clients, a framework in the process is only a candidate.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use super::census::LabelKind;
use super::choice::Choice;
use super::configuration::instances;
use super::groups::Groups;
use super::objects::Graph;
use super::tree::Tree;
use crate::catalog::framework;
use crate::hprof::Origin;
use crate::pattern::pattern;

/// The most clients that are examined.
const MAX_CLIENTS: usize = 1 << 16;

/// The Kafka clients of a holder. A client counts as neither open nor closed if the dump lacks its state.
#[derive(Debug, Clone, Default)]
pub(crate) struct Clients {
    pub(crate) open: u64,
    pub(crate) closed: u64,
    /// The field in which they accumulate.
    pub(crate) keeper: Option<String>,
    /// The framework that has that field or, if there is no such field, one that runs in the process.
    pub(crate) framework: Option<&'static str>,
}

/// The clients of the whole process.
pub(super) struct Lifecycles {
    /// For each client, the object group of its `Selector` and whether it is closed.
    states: Vec<(u32, bool)>,
    /// The clients whose state the dump lacks.
    unknown: u64,
    /// The label of the field that refers to the most clients, and their number.
    referrer: Option<(u32, u64)>,
    running: Option<&'static str>,
}

impl Lifecycles {
    pub(super) fn read(
        origin: &Origin,
        graph: &Graph<'_>,
        tree: &Tree<'_>,
        groups: &Groups,
    ) -> io::Result<Self> {
        let [mut selectors, servers] = instances(graph, tree, ["Selector", "Processor"], MAX_CLIENTS);
        let listening: BTreeSet<_> =
            servers.iter().filter_map(|server| graph.field(*server, "selector")).collect();
        selectors.retain(|selector| !listening.contains(selector));
        // Older JDKs have an `AtomicBoolean` with the opposite meaning.
        let flags = selectors.iter().map(|selector| {
            let inner = graph.field(*selector, "nioSelector").unwrap_or(0);
            graph.field(inner, "selectorOpen").map_or((inner, "closed"), |open| (open, "value"))
        });
        let flags: Vec<_> = flags.collect();
        let states = graph.numbers(origin, &flags)?.into_iter().zip(flags).zip(&selectors).filter_map(
            |((flag, (_, name)), selector)| {
                Some((tree.mark[*selector as usize], (flag? != 0) == (name == "closed")))
            },
        );
        let mut classes = (0..).zip(&graph.classes.census.classes).filter(|(_, class)| class.instances > 0);
        let states: Vec<_> = states.collect();
        Ok(Self {
            unknown: (selectors.len() - states.len()) as u64,
            states,
            referrer: (selectors.len() > 1).then(|| referrer(graph, tree, groups)).flatten(),
            running: classes.find_map(|(class, _)| framework(&graph.classes.name(class))),
        })
    }

    fn count(&self, is_counted: impl Fn(u32) -> bool) -> Clients {
        let mut clients = Clients::default();
        for (_, is_closed) in self.states.iter().filter(|(group, _)| is_counted(*group)) {
            *if *is_closed { &mut clients.closed } else { &mut clients.open } += 1;
        }
        clients
    }

    /// The clients whose shortest path from a GC root passes through a holder.
    pub(super) fn below(&self, groups: &Groups, choice: &Choice, holder: u8) -> Clients {
        self.count(|group| groups.up(group).any(|above| choice.holder_of[above as usize] == Some(holder)))
    }

    /// All clients, for a holder that consists of their parts. Those parts have `ids` different client ids, and an id that no
    /// open client can account for is that of a closed one.
    pub(super) fn around(
        &self,
        graph: &Graph<'_>,
        groups: &Groups,
        choice: &Choice,
        holder: u8,
        ids: u64,
    ) -> Clients {
        let (classes, mut clients) = (graph.classes, self.count(|_| true));
        clients.closed = clients.closed.max(ids.saturating_sub(self.unknown + clients.open));
        let referrer = self.referrer.filter(|(_, count)| *count * 2 >= clients.open + clients.closed);
        // An open client is also kept by its own thread and its MBeans, which says nothing about its creator.
        let by_path = || {
            let mut bytes = BTreeMap::<u32, u64>::new();
            for top in choice.tops(groups, holder) {
                let label = groups.collecting(top).filter(|label| classes.kind(*label) != LabelKind::BuiltIn);
                let sum = bytes.entry(label.unwrap_or(0)).or_default();
                *sum = sum.saturating_add(groups.0[top as usize].bytes);
            }
            let (label, _) = bytes.into_iter().max_by_key(|(_, bytes)| *bytes)?;
            (label != 0 && clients.closed >= clients.open).then_some(label)
        };
        let keeper = referrer.map(|(label, _)| label).or_else(by_path);
        let framework = keeper.map_or(self.running, |label| framework(&classes.declaring(label)));
        Clients { keeper: keeper.map(|label| classes.step(label)), framework, ..clients }
    }
}

/// Finds the field outside the clients' own code that refers to the most of them, directly or through wrappers.
fn referrer(graph: &Graph<'_>, tree: &Tree<'_>, groups: &Groups) -> Option<(u32, u64)> {
    let classes = graph.classes;
    let is_client = classes.by_kafka_class(|_, name| {
        matches!(name, "KafkaProducer" | "KafkaConsumer" | "KafkaShareConsumer" | "KafkaAdminClient")
            .then_some(())
    });
    let mut counts = BTreeMap::<u32, u64>::new();
    let is_outside = |label: &u32| {
        classes.is_outside_jdk(*label)
            && !pattern!(r"\.kafka\.(?:clients|common)\.").is_match(&classes.declaring(*label))
    };
    for object in tree.objects() {
        let (group, layout) = (tree.mark[object as usize], graph.layout(object));
        for (slot, target) in graph.references(object).iter().enumerate() {
            if is_client[graph.class(*target) as usize].is_some() {
                let own = match layout.is_container {
                    true => Some(groups.0[group as usize].label),
                    false => classes.slots(layout).get(slot).map(|slot| slot.label),
                };
                if let Some(own) = own.filter(is_outside) {
                    *counts.entry(groups.collecting(group).filter(is_outside).unwrap_or(own)).or_default() +=
                        1;
                }
            }
        }
    }
    counts.into_iter().max_by_key(|(_, count)| *count)
}

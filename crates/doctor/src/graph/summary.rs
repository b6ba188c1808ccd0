//! Turns the graph of a dump into its [`Holders`].

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};
use std::io;

use super::census::{LabelKind, ORPHANS, THREADS};
use super::choice::{Choice, Key};
use super::configuration::{Configuration, has_default_direct_limit};
use super::failure::{self, FailedThread};
use super::groups::Groups;
use super::levels::{self, Levels};
use super::lifecycle::Lifecycles;
use super::measure::Contents;
use super::objects::Graph;
use super::sources::{Behind, Named};
use super::tree::Tree;
use super::{
    Entries, Holder, Holders, SourceKind, clients, entries, icicle, measure, merge, operation, short,
    sources, workers,
};
use crate::catalog::condition::Input;
use crate::catalog::{CAUSES, Cause, Process, counted_as, is_jvm_table, is_kafka};
use crate::hprof::Origin;

/// How many of the largest fields have their sizes kept, for a comparison with another dump.
const MAX_SIZES: usize = 2_000;
const MAX_FILLERS: usize = 64;

/// `least_heap_bytes` and `wasted_bytes` come from the addresses, whose space the tree has taken.
pub(super) fn of(
    origin: &Origin,
    graph: &Graph<'_>,
    mut tree: Tree<'_>,
    least_heap_bytes: Option<u64>,
    wasted_bytes: u64,
) -> io::Result<Holders> {
    let classes = graph.classes;
    let instances = counted_instances(graph, &tree);
    let count = |class: &str| instances.get(class).map_or(0, |(_, count)| *count);
    let groups = Groups::of(graph, &mut tree);
    let largest = |process| match Choice::of(classes, &groups, process).holders[..] {
        [(key, bytes), ..] if bytes >= tree.live_bytes / 3 => known(key).map(|row| row.id),
        _ => None,
    };
    let process = match Process::of(count, largest) {
        Process::LeakingClient if has_one_large_client(graph, &groups) => Process::Client,
        process => process,
    };
    let configuration = Configuration::read(origin, graph, &tree, process)?;
    let clients = if process == Process::Broker { Vec::new() } else { clients::read(origin, graph, &tree)? };
    let mut choice = Choice::of(classes, &groups, process);
    merge::shared(graph, &mut tree, &mut choice);
    let named = Named::of(classes);
    let failed_thread = FailedThread::read(origin, graph, &tree, &named)?;
    let scene = Scene {
        origin,
        graph,
        tree: &tree,
        groups: &groups,
        choice: &choice,
        named: &named,
        lifecycles: &Lifecycles::read(origin, graph, &tree, &groups)?,
        instances: &instances,
        process,
    };
    let mut holders = scene.holders()?;
    for (holder, retained) in holders.iter_mut().zip(measure::retained(graph, &mut tree, &groups, &choice)) {
        holder.retained_bytes = retained;
    }
    let mut sizes = field_sizes(graph, &groups, &choice);
    sizes.extend(choice.sizes.iter().filter_map(|(key, bytes)| Some((known(*key)?.id.to_owned(), *bytes))));
    sizes.extend(holders.iter().rev().map(|holder| (holder.key().to_owned(), holder.bytes)));
    let has_default_limit = has_default_direct_limit(origin, graph)?;
    Ok(Holders {
        live_bytes: tree.live_bytes,
        live_objects: tree.live as u64,
        unreached_bytes: tree.unreached_bytes,
        soft_bytes: tree.soft_bytes,
        wasted_bytes,
        has_orphans: groups.0.iter().any(|group| group.label == ORPHANS),
        max_heap_bytes: classes.census.direct_limit_bytes.filter(|_| has_default_limit),
        least_heap_bytes: least_heap_bytes.filter(|bytes| *bytes >= tree.live_bytes),
        failed_thread,
        configuration,
        clients,
        instances: instances.into_iter().map(|(name, (_, count))| (name, count)).collect(),
        icicles: icicle::of(classes, &groups, &choice),
        largest: holders,
        sizes,
    })
}

/// Whether one value has most of the clients' bytes. However many other clients have leaked, they are then not the cause.
fn has_one_large_client(graph: &Graph<'_>, groups: &Groups) -> bool {
    let choice = Choice::of(graph.classes, groups, Process::LeakingClient);
    (0..).zip(&choice.holders).any(|(index, (key, bytes))| {
        known(*key).is_some_and(|row| row.id == "leaked-clients")
            && choice.tops(groups, index).any(|top| groups.0[top as usize].largest.0 > bytes / 2)
    })
}

/// The class and the number of a holder's entries, if what was `counted` is only the nodes of its collection.
fn without_nodes(counted: (String, u64), compared: Option<&Entries>) -> (String, u64) {
    compared
        .filter(|it| it.node_class.as_ref() == Some(&counted.0))
        .map_or(counted, |it| (it.class.clone(), it.count))
}

fn known(key: Key) -> Option<&'static Cause> {
    if let Key::Known(row) = key { Some(&CAUSES[usize::from(row)]) } else { None }
}

/// Everything that is known of a heap once its holders are chosen.
struct Scene<'a> {
    origin: &'a Origin,
    graph: &'a Graph<'a>,
    tree: &'a Tree<'a>,
    groups: &'a Groups,
    choice: &'a Choice,
    named: &'a Named,
    lifecycles: &'a Lifecycles,
    instances: &'a HashMap<String, (String, u64)>,
    process: Process,
}

impl Scene<'_> {
    /// Describes the holders, apart from their retained bytes.
    fn holders(&self) -> io::Result<Vec<Holder>> {
        let Self { origin, graph, tree, groups, choice, named, .. } = *self;
        let has_groups: Vec<_> =
            choice.holders.iter().map(|(key, _)| known(*key).is_some_and(|row| row.id == "groups")).collect();
        let sources = sources::of(origin, graph, tree, choice, named, &has_groups)?;
        let mut compared = entries::of(origin, graph, tree, choice)?;
        let top = |index| choice.tops(groups, index).max_by_key(|group| groups.0[*group as usize].bytes);
        let measured = (0..).zip(sources).zip(measure::contents(graph, tree, groups, choice));
        let (tops, measured): (Vec<_>, Vec<_>) = measured.filter_map(|it| Some((top(it.0.0)?, it))).unzip();
        let all = measured.into_iter().zip(&tops).zip(levels::of(graph, tree, groups, choice, &tops));
        all.map(|((((index, sources), contents), top), levels)| {
            self.holder(index, *top, sources, (contents, compared[usize::from(index)].take()), levels)
        })
        .collect()
    }

    /// Describes the holder with this `index`, whose largest group is `top`.
    fn holder(
        &self,
        index: u8,
        top: u32,
        (sources, metric_group): Behind,
        (contents, compared): (Contents, Option<Entries>),
        levels: Levels,
    ) -> io::Result<Holder> {
        let Self { origin, graph, tree, groups, choice, named, lifecycles, instances, process } = *self;
        let (classes, group, (key, bytes)) =
            (graph.classes, &groups.0[top as usize], choice.holders[usize::from(index)]);
        let mut path: Vec<_> = groups.labels_up(top).map(|label| classes.step(label)).collect();
        path.reverse();
        let (field, value, class) =
            (classes.step(group.label), group.largest.1, classes.declaring(group.label));
        let is_large = index == 0 || bytes >= tree.live_bytes / 10;
        let is_jdk_field = is_large && !classes.is_outside_jdk(group.label) && !is_jvm_table(&field);
        let application_field = is_jdk_field.then(|| {
            measure::application_field(graph, tree, value, class.starts_with("java.lang.Thread"))
                .or_else(|| groups.labels_up(top).find(|label| classes.is_outside_jdk(*label)))
        });
        let root = groups.labels_up(top).last().unwrap_or(THREADS);
        let thread = tree.ancestors(value).last().filter(|_| root == THREADS);
        let parts = choice.merged.iter().filter_map(|pair| match *pair {
            (owner, Key::Label(label)) if owner == key => Some(classes.step(label)),
            _ => None,
        });
        let is_inside = |object: u32| choice.holder_of[tree.mark[object as usize] as usize] == Some(index);
        let queue = group.queue().filter(|_| is_large && known(key).is_none());
        let owners = [short(&class), "TopicPartition", "PartitionRegistration", "KafkaChannel"];
        let descent = levels.descent().map(|(_, inner)| inner.clone());
        let around = descent
            .iter()
            .flat_map(|inner| tree.ancestors(inner.value).skip(1).take_while(|it| is_inside(*it)));
        let on_stack = operation::of(origin, graph, tree, value, root, bytes)?;
        let owner = tree.ancestors(value).nth(1).filter(|_| is_kafka(&class));
        let call = on_stack.as_ref().filter(|place| place.input == Some(Input::Batch));
        let task =
            owner.and_then(|owner| graph.field(owner, "task")).or_else(|| self.called_task(call?.class));
        let was_enlarged = failure::enlarged(graph)
            .into_iter()
            .any(|object| is_inside(object) && tree.below[object as usize] >= bytes / 16);
        let mut holder = Holder {
            stack: self.stack(root),
            workers: queue.map_or(Ok(None), |queue| workers::of(origin, graph, tree, queue))?,
            known: known(key),
            field,
            merged_fields: parts.collect(),
            application_field: application_field.flatten().map(|label| classes.step(label)),
            path,
            thread: sources::thread_names(origin, graph, thread.as_slice())?.pop().flatten(),
            owner: named
                .names(origin, graph, tree.ancestors(value), |kind| {
                    matches!(kind, SourceKind::Connector | SourceKind::Store)
                })?
                .next(),
            within: named.names(origin, graph, around, |_| true)?.next(),
            bytes,
            retained_bytes: 0,
            entries: known(key)
                .and_then(|row| instances.get(row.counts).cloned())
                .or(descent.as_ref().map(|inner| (inner.class.clone(), inner.count)))
                .or(contents.entries)
                .map(|counted| without_nodes(counted, compared.as_ref())),
            compared,
            looked_for: contents.looked_for,
            clients: lifecycles.below(groups, choice, index),
            on_stack,
            metric_group,
            classes: contents.classes,
            largest_object_bytes: contents.largest_object_bytes,
            bulk_class: classes.name(graph.class(groups.bulk(top).largest.1)),
            per_thread_bytes: thread
                .filter(|_| bytes >= tree.live_bytes / 20 && measure::is_one_per_root(tree, groups, top))
                .map(|_| group.largest.0),
            was_enlarged,
            was_growing: was_enlarged || self.failed_in_own_class(top),
            sources,
            process,
            owners: owners.iter().filter_map(|class| instances.get(*class)).map(|(_, count)| count).sum(),
            fillers: self.fillers(task),
            levels,
        };
        if let Some(ids) = holder.client_ids() {
            holder.clients = lifecycles.around(graph, groups, choice, index, ids);
        }
        Ok(holder)
    }

    /// Whether the group `top` has most of the live objects, and a method of its class made the failed allocation.
    fn failed_in_own_class(&self, top: u32) -> bool {
        let Self { graph, tree, groups, .. } = *self;
        let (classes, group) = (graph.classes, &groups.0[top as usize]);
        let (value, field) = (group.largest.1, classes.census.labels[group.label as usize]);
        // Only its owner can replace an array with a larger one.
        let is_array =
            classes.name(graph.class(value)).ends_with("[]") && matches!(field.kind, LabelKind::Field(_));
        let owner = if is_array { field.class } else { graph.class(value) };
        let is_own = |method: &u32| {
            classes.declaring(*method) != "java.lang.Object"
                && classes.lineage(owner).any(|class| class == classes.census.labels[*method as usize].class)
        };
        // These methods create another object, even if they call one that enlarges it.
        let creates = |method: u32| matches!(classes.member(method), "<init>" | "clone" | "toString");
        let mut own = failure::allocating(graph).iter().copied().filter(is_own).peekable();
        group.largest.0 > tree.live_bytes / 2 && own.peek().is_some() && !own.any(creates)
    }

    /// The stack that has the GC root `root`, or else that of the failed thread.
    fn stack(&self, root: u32) -> Vec<String> {
        let (graph, classes) = (self.graph, self.graph.classes);
        let serials = graph.failed.serial.iter().chain(graph.threads.keys());
        let mut stacks = serials.filter_map(|serial| classes.census.stacks.get(serial));
        let stack =
            stacks.clone().find(|stack| stack.contains(&root)).or(graph.failed.serial.and(stacks.next()));
        stack.map_or(Vec::new(), |stack| failure::methods(classes, stack))
    }

    /// A connector's task of the class `declaring`. Compiled code may no longer have the task itself in a variable.
    /// Of several, it is the one that has set the most fields, because others may not have started.
    fn called_task(&self, declaring: u32) -> Option<u32> {
        let (graph, classes) = (self.graph, self.graph.classes);
        let is_task: Vec<_> = (0..classes.layouts.len() as u32)
            .map(|class| classes.lineage(class).any(|class| class == declaring))
            .collect();
        let tasks = self.tree.objects().filter(|object| is_task[graph.class(*object) as usize]);
        tasks.max_by_key(|task| graph.references(*task).iter().filter(|object| **object != 0).count())
    }

    /// See [`Holder::fillers`].
    fn fillers(&self, task: Option<u32>) -> Vec<String> {
        let graph = self.graph;
        let objects = task
            .into_iter()
            .flat_map(|task| [task].into_iter().chain(graph.references(task).iter().copied()));
        objects
            .filter(|object| *object != 0)
            .take(MAX_FILLERS)
            .map(|object| graph.classes.name(graph.class(object)))
            .collect()
    }
}

/// The whole name and the live instances of each class of Kafka, by its name without the package, and of the other
/// classes that the table of causes counts.
fn counted_instances(graph: &Graph<'_>, tree: &Tree<'_>) -> HashMap<String, (String, u64)> {
    let mut counts = vec![0_u64; graph.classes.layouts.len()];
    tree.objects().for_each(|object| counts[graph.class(object) as usize] += 1);
    let mut instances = HashMap::new();
    for (class, count) in (0..).zip(counts).filter(|(_, count)| *count > 0) {
        let name = graph.classes.name(class);
        if let Some(key) = is_kafka(&name).then(|| short(&name)).or_else(|| counted_as(&name)) {
            instances.entry(key.to_owned()).or_insert((name, 0)).1 += count;
        }
    }
    instances
}

/// For each of the fields that hold the most heap, returns the bytes reached through that field, summed over all reference
/// paths. Holders further down do not count, or every field on the path to a leak would grow with it.
fn field_sizes(graph: &Graph<'_>, groups: &Groups, choice: &Choice) -> BTreeMap<String, u64> {
    let mut by_label = BTreeMap::<u32, u64>::new();
    for (group, bytes) in groups.0.iter().zip(choice.held_bytes(groups)).skip(1) {
        let sum = by_label.entry(group.label).or_default();
        *sum = sum.saturating_add(bytes);
    }
    let mut largest: Vec<_> = by_label.into_iter().collect();
    largest.sort_by_key(|(_, bytes)| Reverse(*bytes));
    // Insert the fields in order of increasing size, so that the larger size is kept if two classes have the same name.
    largest.iter().take(MAX_SIZES).rev().map(|(label, bytes)| (graph.classes.step(*label), *bytes)).collect()
}

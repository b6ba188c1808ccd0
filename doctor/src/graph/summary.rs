//! Turns the graph of a dump into its [`Holders`].
//!
//! If less than a quarter of the heap was in use at the failure, the cause is one large allocation, and the
//! report names its method instead of a holder. The heap's size comes from the JVM's flags, or from the dump
//! itself on JDK 9 and later without `-XX:MaxDirectMemorySize`. If no root reaches objects that take more
//! than a quarter of the heap, the report gives their size and does not blame one allocation. They are
//! garbage, or held by a reference that a dump omits, as in a `ClassValue` leak.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};
use std::io;

use super::census::LabelKind;
use super::choice::{Choice, Key};
use super::groups::Groups;
use super::objects::Graph;
use super::tree::Tree;
use super::{Holder, Holders, icicle, measure, short, sources};
use crate::heap::naming::is_jdk;
use crate::hprof::Origin;
use crate::known_holders::{KNOWN_HOLDERS, Process, is_kafka};

/// How many of the largest fields have their sizes kept, for a comparison with another dump.
const MAX_SIZES: usize = 2_000;
/// The most objects that are searched within the JDK's saved system properties.
const MAX_PROPERTY_OBJECTS: usize = 2_000;

pub(super) fn of(
    origin: &Origin,
    graph: &Graph<'_>,
    mut tree: Tree<'_>,
    failed_thread: Option<u32>,
) -> io::Result<Holders> {
    let classes = graph.classes;
    let instances = kafka_instances(graph, &tree);
    let count = |class: &str| instances.get(class).map_or(0, |(_, count)| *count);
    let groups = Groups::of(graph, &mut tree);
    let choice = Choice::of(classes, &groups, Process::of(count));
    let known =
        |key: Key| if let Key::Known(row) = key { Some(&KNOWN_HOLDERS[usize::from(row)]) } else { None };
    let has_groups: Vec<_> =
        choice.holders.iter().map(|(key, _)| known(*key).is_some_and(|row| row.id == "groups")).collect();
    let sources = sources::of(origin, graph, &tree, &choice, &has_groups)?;
    let entries = measure::entries(graph, &tree, &groups, &choice);
    let mut holders = Vec::new();
    for (((index, &(key, bytes)), sources), entries) in (0..).zip(&choice.holders).zip(sources).zip(entries) {
        let tops =
            (1..groups.0.len() as u32).filter(|group| choice.begins_at(&groups, *group) == Some(index));
        let Some(top) = tops.max_by_key(|group| groups.0[*group as usize].bytes) else { continue };
        let mut path: Vec<_> = groups.labels_up(top).map(|label| classes.step(label)).collect();
        path.reverse();
        let group = &groups.0[top as usize];
        let is_jdk_field = index == 0 && !classes.is_outside_jdk(group.label);
        let is_of_thread = classes.declaring(group.label).starts_with("java.lang.Thread");
        let application_field = is_jdk_field
            .then(|| measure::application_field(graph, &tree, group.largest.1, is_of_thread))
            .flatten();
        let counted = known(key).and_then(|row| instances.get(row.counts).cloned());
        let entries = counted.or(entries.map(|(class, count)| (classes.name(class), count)));
        holders.push(Holder {
            known: known(key),
            field: classes.step(group.label),
            application_field: application_field.map(|label| classes.step(label)),
            path,
            bytes,
            retained_bytes: 0,
            entries,
            sources,
        });
    }
    for (holder, retained) in holders.iter_mut().zip(measure::retained(graph, &mut tree, &groups, &choice)) {
        holder.retained_bytes = retained;
    }
    let mut sizes = field_sizes(graph, &groups);
    sizes.extend(choice.sizes.iter().filter_map(|(key, bytes)| Some((known(*key)?.id.to_owned(), *bytes))));
    let stack = failed_thread
        .and_then(|thread| classes.census.stacks.get(&thread))
        .into_iter()
        .flat_map(|stack| stack.iter().skip(1));
    let mut methods = stack.copied().filter(|label| classes.kind(*label) == LabelKind::Method);
    let is_loading_class =
        methods.clone().next().is_some_and(|label| classes.member(label).starts_with("defineClass"));
    let failed_in = methods.find(|label| !is_jdk(&classes.declaring(*label)));
    Ok(Holders {
        live_bytes: tree.live_bytes,
        live_objects: tree.live as u64,
        unreached_bytes: tree.unreached_bytes,
        max_heap_bytes: if has_default_direct_limit(origin, graph)? {
            classes.census.direct_limit_bytes
        } else {
            None
        },
        failed_in: failed_in.map(|label| format!("{}.{}", classes.declaring(label), classes.member(label))),
        is_loading_class,
        icicles: icicle::of(classes, &groups, &choice),
        largest: holders,
        sizes,
    })
}

/// The whole name and the live instances of each class of Kafka, by its name without the package.
fn kafka_instances(graph: &Graph<'_>, tree: &Tree<'_>) -> HashMap<String, (String, u64)> {
    let mut counts = vec![0_u64; graph.classes.layouts.len()];
    tree.objects().for_each(|object| counts[graph.class(object) as usize] += 1);
    let mut instances = HashMap::new();
    for (class, count) in (0..).zip(counts).filter(|(_, count)| *count > 0) {
        let name = graph.classes.name(class);
        if is_kafka(&name) {
            instances.entry(short(&name).to_owned()).or_insert((name, 0)).1 += count;
        }
    }
    instances
}

/// For each of the fields that hold the most heap, returns the bytes reached through that field, summed over all reference
/// paths.
fn field_sizes(graph: &Graph<'_>, groups: &Groups) -> BTreeMap<String, u64> {
    let mut by_label: BTreeMap<u32, u64> = BTreeMap::new();
    for group in &groups.0[1..] {
        let bytes = by_label.entry(group.label).or_default();
        *bytes = bytes.saturating_add(group.bytes);
    }
    let mut largest: Vec<_> = by_label.into_iter().collect();
    largest.sort_by_key(|(_, bytes)| Reverse(*bytes));
    // Insert the fields in order of increasing size, so that the larger size is kept if two classes have the same name.
    largest.iter().take(MAX_SIZES).rev().map(|(label, bytes)| (graph.classes.step(*label), *bytes)).collect()
}

/// Whether the JVM ran without `-XX:MaxDirectMemorySize`. Its limit of direct memory is then the size of its heap, which a dump
/// does not show otherwise.
fn has_default_direct_limit(origin: &Origin, graph: &Graph<'_>) -> io::Result<bool> {
    let classes = graph.classes;
    let saved = graph.roots.iter().find(|[.., label]| {
        classes.member(*label) == "savedProps" && classes.declaring(*label) == "jdk.internal.misc.VM"
    });
    let mut objects: Vec<u32> = saved.map(|[_, object, _]| *object).into_iter().collect();
    let mut next = 0;
    while let Some(&object) = objects.get(next) {
        for &target in graph.references(object).iter().take(MAX_PROPERTY_OBJECTS) {
            if target != 0 && !objects.contains(&target) {
                objects.push(target);
            }
        }
        if objects.len() > MAX_PROPERTY_OBJECTS {
            return Ok(false);
        }
        next += 1;
    }
    let texts = graph.texts(origin, &objects)?;
    let has = |name: &str| texts.iter().flatten().any(|text| text == name);
    Ok(has("java.home") && !has("sun.nio.MaxDirectMemorySize"))
}

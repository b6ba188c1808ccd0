//! Measures each chosen heap holder in the object graph: its entries, the bytes that it retains, and the application field
//! that it belongs to.

use std::cmp::Reverse;
use std::collections::HashSet;

use super::ClassUse;
use super::census::{LabelKind, key};
use super::choice::Choice;
use super::classes::TRANSPARENT;
use super::groups::Groups;
use super::objects::{Graph, LOCAL_RANK};
use super::tree::{ROOT, Tree};
use crate::catalog::is_looked_for;
use crate::heap::ids::IdMap;

/// A flag in `Tree::mark` for a heap object that would stay reachable without the holder to which its bytes are attributed.
const SHARED: u32 = 1 << 31;
/// The most (holder, class) pairs for which collection entries are counted.
const MAX_ENTRY_CLASSES: usize = 1 << 16;
/// The most closures and collection nodes that are searched to find which application field a heap holder belongs to.
const MAX_WRAPPERS: usize = 8;

/// The most values of a field, and the most ancestors of each, that are searched for their threads.
const MAX_THREAD_SEARCH: usize = 256;

/// How many of a holder's classes are reported.
const MAX_CLASSES: usize = 5;

/// The objects of one class in one holder.
#[derive(Default)]
struct Tally {
    holder: u8,
    class: u32,
    objects: u64,
    bytes: u64,
    /// The objects that are directly in the holder's collections, and the bytes that they reach.
    entries: u64,
    entry_bytes: u64,
}

#[derive(Clone, Default)]
pub(super) struct Contents {
    /// The class of the collection entries that reach the most bytes, and the number of those entries.
    pub(super) entries: Option<(String, u64)>,
    pub(super) classes: Vec<ClassUse>,
    pub(super) largest_object_bytes: u64,
    pub(super) looked_for: Vec<ClassUse>,
}

/// What each holder consists of.
pub(super) fn contents(
    graph: &Graph<'_>,
    tree: &Tree<'_>,
    groups: &Groups,
    choice: &Choice,
) -> Vec<Contents> {
    let begins: Vec<_> = (0..groups.0.len() as u32).map(|group| choice.begins_at(groups, group)).collect();
    let mut found = vec![Contents::default(); choice.holders.len()];
    let (mut tallies, mut places) = (Vec::<Tally>::new(), IdMap::default());
    for object in tree.objects() {
        let group = tree.mark[object as usize] as usize;
        let Some(holder) = choice.holder_of[group] else { continue };
        let (class, parent) = (graph.class(object), tree.parent[object as usize]);
        let largest = &mut found[usize::from(holder)].largest_object_bytes;
        *largest = graph.bytes(object).max(*largest);
        let place = match places.get(key(holder.into(), class)) {
            Some(place) => place as usize,
            None if tallies.len() == MAX_ENTRY_CLASSES => continue,
            None => {
                places.insert(key(holder.into(), class), tallies.len() as u32);
                tallies.push(Tally { holder, class, ..Tally::default() });
                tallies.len() - 1
            }
        };
        let tally = &mut tallies[place];
        tally.objects += 1;
        tally.bytes = tally.bytes.saturating_add(graph.bytes(object));
        if begins[group].is_some() && !graph.layout(object).is_container {
            tally.entries += 1;
            if parent == ROOT || graph.class(parent) != class {
                tally.entry_bytes = tally.entry_bytes.saturating_add(tree.below[object as usize]);
            }
        }
    }
    tallies.sort_unstable_by_key(|tally| (tally.holder, Reverse(tally.bytes), tally.class));
    for same in tallies.chunk_by(|one, other| one.holder == other.holder) {
        let contents = &mut found[usize::from(same[0].holder)];
        let entries = same
            .iter()
            .filter(|tally| tally.entries > 0)
            .max_by_key(|tally| (tally.entry_bytes, tally.class));
        // The fields of a merged holder share their entries, and each entry was reached through only one of them.
        let key = choice.holders[usize::from(same[0].holder)].0;
        let is_merged = choice.merged.iter().any(|(owner, _)| *owner == key);
        let count = |tally: &Tally| if is_merged { tally.objects } else { tally.entries };
        contents.entries = entries.map(|tally| (graph.classes.name(tally.class), count(tally)));
        let named = |tally: &Tally| ClassUse {
            name: graph.classes.name(tally.class),
            objects: tally.objects,
            bytes: tally.bytes,
        };
        contents.classes = same.iter().take(MAX_CLASSES).map(named).collect();
        contents.looked_for = same.iter().map(named).filter(|class| is_looked_for(&class.name)).collect();
    }
    found
}

/// Whether every value of a group's field has a GC root of its own, and no value has most of the bytes.
pub(super) fn is_one_per_root(tree: &Tree<'_>, groups: &Groups, group: u32) -> bool {
    let is_inside = |object: u32| tree.mark.get(object as usize) == Some(&group);
    let values =
        tree.objects().filter(|object| is_inside(*object) && !is_inside(tree.parent[*object as usize]));
    let (all, mut roots) = (&groups.0[group as usize], HashSet::new());
    all.largest.0 <= all.bytes / 2
        && values.take(MAX_THREAD_SEARCH).all(|value| {
            let root = tree
                .ancestors(value)
                .take(MAX_THREAD_SEARCH)
                .find(|above| tree.parent[*above as usize] == ROOT);
            root.is_some_and(|root| roots.insert(root))
        })
}

/// For each holder, the bytes that become garbage if its fields are cleared. Local variables that point into it are ignored,
/// because they end with their method.
///
/// Every object outside a holder has a path that avoids it. So an object inside survives exactly if a reference from outside,
/// other than the holder's own field, leads to it. This overwrites the tree's order and marks.
pub(super) fn retained(graph: &Graph<'_>, tree: &mut Tree<'_>, groups: &Groups, choice: &Choice) -> Vec<u64> {
    let mut retained: Vec<u64> = choice.holders.iter().map(|(_, bytes)| *bytes).collect();
    let holder_of =
        |tree: &Tree<'_>, object: u32| choice.holder_of[(tree.mark[object as usize] & !SHARED) as usize];
    let mut share = |tree: &mut Tree<'_>, first: u32| {
        let Some(holder) = holder_of(tree, first).filter(|_| tree.mark[first as usize] & SHARED == 0) else {
            return;
        };
        tree.mark[first as usize] |= SHARED;
        tree.order[0] = first;
        let mut pending = 1;
        while pending > 0 {
            pending -= 1;
            let object = tree.order[pending];
            retained[usize::from(holder)] = retained[usize::from(holder)].saturating_sub(graph.bytes(object));
            for target in graph.references(object).iter().copied().chain(graph.referent(object)) {
                if tree.mark[target as usize] & SHARED == 0 && holder_of(tree, target) == Some(holder) {
                    tree.mark[target as usize] |= SHARED;
                    tree.order[pending] = target;
                    pending += 1;
                }
            }
        }
    };
    for &[_, object, label] in graph.roots.iter().take_while(|[rank, ..]| *rank < LOCAL_RANK) {
        if groups.0[(tree.mark[object as usize] & !SHARED) as usize].label != label {
            share(tree, object);
        }
    }
    for object in 1..graph.count() {
        if tree.parent[object as usize] == 0 {
            continue;
        }
        let (holder, references) = (holder_of(tree, object), graph.references(object));
        for (slot, &target) in references.iter().enumerate() {
            if target != 0
                && holder_of(tree, target) != holder
                && (tree.parent[target as usize] != object || references[..slot].contains(&target))
            {
                share(tree, target);
            }
        }
    }
    retained
}

/// Finds the application's field that refers to `value`, an object that a JDK field holds, and returns that field's label.
/// This is needed because the shortest reference path to an executor, a worker's queue or a thread-local value leads through
/// a thread, and does not show the owner.
pub(super) fn application_field(
    graph: &Graph<'_>,
    tree: &Tree<'_>,
    value: u32,
    is_of_thread: bool,
) -> Option<u32> {
    let owner = Some(tree.parent[value as usize]).filter(|owner| *owner != ROOT && !is_of_thread);
    let main_part = |object: &u32| {
        let mut children = graph.references(*object).iter().copied();
        let is_main = |child: u32| tree.below[child as usize] > tree.below[value as usize] / 2;
        children.find(|child| *child != 0 && tree.parent[*child as usize] == *object && is_main(*child))
    };
    owner.and_then(|owner| referring_field(graph, tree, vec![owner])).or_else(|| {
        let wrappers = std::iter::successors(Some(value), main_part).take(MAX_WRAPPERS);
        let wrappers = wrappers.take_while(|object| graph.layout(*object).is_container);
        referring_field(
            graph,
            tree,
            wrappers.map(|object| graph.thread_local(object).unwrap_or(object)).collect(),
        )
    })
}

/// Finds a field of a non-JDK class that refers to one of the objects `targets`, directly or through a wrapper from
/// `Executors`, and returns its reference label.
fn referring_field(graph: &Graph<'_>, tree: &Tree<'_>, mut targets: Vec<u32>) -> Option<u32> {
    let classes = graph.classes;
    for _ in 0..2 {
        let statics = graph.roots.iter().filter(|[_, object, label]| {
            targets.contains(object) && classes.kind(*label) == LabelKind::Static
        });
        if let Some(label) = statics.map(|[.., label]| *label).find(|label| classes.is_outside_jdk(*label)) {
            return Some(label);
        }
        let mut wrappers = Vec::new();
        for object in tree.objects() {
            let fields = classes.slots(graph.layout(object)).iter().zip(graph.references(object));
            for (slot, _) in fields.filter(|(_, value)| targets.contains(value)) {
                if classes.shown(slot.label) != TRANSPARENT && classes.is_outside_jdk(slot.label) {
                    return Some(slot.label);
                }
                if classes.declaring(slot.label).starts_with("java.util.concurrent.Executors$")
                    && wrappers.len() < MAX_WRAPPERS
                {
                    wrappers.push(object);
                }
            }
        }
        targets = Some(wrappers).filter(|wrappers| !wrappers.is_empty())?;
    }
    None
}

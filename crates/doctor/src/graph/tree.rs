//! Gives every live object one parent by a breadth-first search from the GC roots, and sums the bytes below each.
//!
//! Weak references hold nothing. Soft references and local variables hold only what no field does.

use super::census::ORPHANS;
use super::classes::TRANSPARENT;
use super::objects::{Graph, LOCAL_RANK};
use crate::heap::Progress;

/// The parent index of an object that a GC root refers to directly. Unreachable objects have parent 0.
pub(super) const ROOT: u32 = u32::MAX;
/// The number of objects that are visited between two progress updates.
const STEP: usize = 1 << 16;

pub(super) struct Tree<'a> {
    pub(super) parent: &'a mut [u32],
    /// For each object, the label of the reference from its parent. Grouping later replaces it with the object's group
    /// index.
    pub(super) mark: &'a mut [u32],
    /// The live objects in search order, in which each object comes after its parent.
    pub(super) order: &'a mut [u32],
    /// For each object, its size in bytes plus the sizes of all its descendants in the tree.
    pub(super) below: &'a mut [u64],
    pub(super) live: usize,
    pub(super) live_bytes: u64,
    pub(super) unreached_bytes: u64,
    /// The live bytes that only soft references keep.
    pub(super) soft_bytes: u64,
    /// How many objects of the search queue (`order`) have had their collection-internal references followed.
    unpacked: usize,
    /// How many objects of the search queue (`order`) have had all their fields followed.
    followed: usize,
}

impl<'a> Tree<'a> {
    /// How many 32-bit integers of storage this tree needs for each heap object.
    pub(super) const NUMBERS_PER_OBJECT: usize = 3;

    /// Builds a spanning tree of the heap's objects by searching from the GC roots. The tree is stored in `numbers`, which
    /// must be zeroed.
    pub(super) fn grow(
        graph: &Graph<'_>,
        below: &'a mut [u64],
        numbers: &'a mut [u32],
        lacks_roots: bool,
        progress: &Progress,
    ) -> Self {
        let (parent, rest) = numbers.split_at_mut(below.len());
        let (mark, order) = rest.split_at_mut(below.len());
        parent[0] = ROOT;
        progress.begin(below.len() as u64 * 8);
        let mut tree = Self {
            parent,
            mark,
            order,
            below,
            live: 0,
            live_bytes: 0,
            unreached_bytes: 0,
            soft_bytes: 0,
            unpacked: 0,
            followed: 0,
        };
        for &[rank, object, label] in graph.roots {
            // Follow field references first, so that a local variable is credited only with objects that no field holds.
            // Otherwise the failing thread would seem to own the collection that it was adding to.
            if rank >= LOCAL_RANK {
                tree.follow(graph, progress);
            }
            tree.reach(object, ROOT, label);
        }
        tree.follow(graph, progress);
        let mut next = 0;
        while next < tree.live {
            let object = tree.order[next];
            if let Some(referent) = graph.referent(object) {
                let first = tree.live;
                tree.reach(referent, object, TRANSPARENT);
                tree.follow(graph, progress);
                if graph.layout(object).is_soft_reference {
                    let sizes = tree.order[first..tree.live].iter().map(|object| graph.bytes(*object));
                    tree.soft_bytes = sizes.fold(tree.soft_bytes, u64::saturating_add);
                }
            }
            next += 1;
        }
        if lacks_roots {
            tree.adopt_orphans(graph, progress);
        }
        tree
    }

    /// Makes roots of the objects that nothing refers to, and then of one object in each remaining cycle. Owners come before
    /// collections, because their fields name the holder.
    fn adopt_orphans(&mut self, graph: &Graph<'_>, progress: &Progress) {
        // Until an object is reached, its mark is free to count its referrers.
        for object in 1..graph.count() {
            for &target in graph.references(object) {
                if self.parent[target as usize] == 0 {
                    self.mark[target as usize] += 1;
                }
            }
        }
        let owns_collection = |object| {
            !graph.layout(object).is_container
                && graph.references(object).iter().any(|target| graph.layout(*target).is_container)
        };
        for (allows_referrer, allows_any) in [(false, false), (false, true), (true, false), (true, true)] {
            for object in 1..graph.count() {
                if self.parent[object as usize] == 0
                    && (allows_referrer || self.mark[object as usize] == 0)
                    && (allows_any || owns_collection(object))
                {
                    self.reach(object, ROOT, ORPHANS);
                    self.follow(graph, progress);
                }
            }
        }
    }

    /// A live object, then its ancestors up to its GC root.
    pub(super) fn ancestors(&self, object: u32) -> impl Iterator<Item = u32> {
        std::iter::successors(Some(object), |object| {
            Some(self.parent[*object as usize]).filter(|parent| *parent != ROOT)
        })
    }

    #[inline]
    fn reach(&mut self, object: u32, parent: u32, label: u32) {
        if self.parent[object as usize] == 0 {
            self.parent[object as usize] = parent;
            self.mark[object as usize] = label;
            self.order[self.live] = object;
            self.live += 1;
        }
    }

    /// Follows the fields of each queued object. A collection is traversed completely first, so its entries belong to it
    /// however long it is, and only fields count towards a path's length.
    fn follow(&mut self, graph: &Graph<'_>, progress: &Progress) {
        while self.followed < self.live {
            while self.unpacked < self.live {
                self.reach_from(graph, self.order[self.unpacked], true);
                self.unpacked += 1;
            }
            let object = self.order[self.followed];
            if !graph.layout(object).is_array {
                self.reach_from(graph, object, false);
            }
            self.followed += 1;
            if self.followed.is_multiple_of(STEP) {
                progress.add(STEP as u64 * 8);
            }
        }
    }

    #[inline]
    fn reach_from(&mut self, graph: &Graph<'_>, object: u32, only_transparent: bool) {
        let (class, slots) = (graph.class(object), graph.classes.slots(graph.layout(object)));
        for (slot, &target) in graph.references(object).iter().enumerate() {
            if self.parent[target as usize] == 0 {
                // Treat a reference to an object of the same class, as in a linked list, as part of a collection's internal
                // structure.
                let field = slots.get(slot).filter(|_| graph.class(target) != class);
                let label = field.map_or(TRANSPARENT, |field| graph.classes.shown(field.label));
                if label == TRANSPARENT || !only_transparent {
                    self.reach(target, object, label);
                }
            }
        }
    }

    /// Fills [`Self::below`] and the totals.
    pub(super) fn sum(&mut self, graph: &Graph<'_>) {
        for (object, below) in (0..).zip(self.below.iter_mut()) {
            *below = graph.bytes(object);
            if self.parent[object as usize] == 0 {
                self.unreached_bytes = self.unreached_bytes.saturating_add(*below);
            }
        }
        for &object in self.order[..self.live].iter().rev() {
            let bytes = self.below[object as usize];
            let sum = match self.parent[object as usize] {
                ROOT => &mut self.live_bytes,
                parent => &mut self.below[parent as usize],
            };
            *sum = sum.saturating_add(bytes);
        }
    }

    /// The live objects in the order of their addresses, which is the cheapest order to visit them in.
    pub(super) fn objects(&self) -> impl Iterator<Item = u32> {
        (0..).zip(self.parent.iter()).skip(1).filter(|(_, parent)| **parent != 0).map(|(object, _)| object)
    }
}

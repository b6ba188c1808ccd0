//! Groups the heap objects that are reached through the same path of fields. The resulting tree of groups is small enough to
//! search for what holds the memory.

use super::census::{LabelKind, SMALL_STATICS, key};
use super::classes::TRANSPARENT;
use super::objects::Graph;
use super::tree::{ROOT, Tree};
use crate::heap::ids::IdMap;

/// The limits on the number and the depth of object groups. Beyond them, an object stays in the group of its parent.
const MAX_GROUPS: usize = 1 << 17;
const MAX_DEPTH: usize = 48;
/// Once half of the allowed object groups exist, a new group is created only below an object that holds at least 1/10,000 of
/// the heap.
const SCARCE_SHARE: u64 = 10_000;
/// The index of the group that collects all static fields that hold a negligible share of the heap. It has no children.
const SMALL: u32 = 1;

/// The objects that the same path of fields reaches. Group 0 is the whole heap, and each group comes after its parent.
#[derive(Debug, Clone, Default)]
pub(super) struct Group {
    pub(super) parent: u32,
    pub(super) label: u32,
    /// Bytes of the group's own objects, without those of its children.
    pub(super) own_bytes: u64,
    /// Bytes of the group, including its children.
    pub(super) bytes: u64,
    /// The largest value of this group's field: the bytes reached through that one reference, and the object that it refers
    /// to.
    pub(super) largest: (u64, u32),
    /// The size of the group's largest part: one of its objects that is not a collection, or all that one reference of a
    /// child group's field reaches.
    pub(super) largest_part: u64,
    /// The bytes that the group's largest queue reaches, and that queue.
    largest_queue: (u64, u32),
}

impl Group {
    /// The queue that is most of the field's largest value. A closure or a map may be in between.
    pub(super) fn queue(&self) -> Option<u32> {
        (self.largest_queue.0 > self.largest.0 / 2).then_some(self.largest_queue.1)
    }
}

pub(super) struct Groups(pub(super) Vec<Group>);

impl Groups {
    /// Groups the live objects, and stores each object's group index in `Tree::mark`.
    pub(super) fn of(graph: &Graph<'_>, tree: &mut Tree<'_>) -> Self {
        let mut groups = Self(vec![Group::default(), Group { label: SMALL_STATICS, ..Group::default() }]);
        let (mut known, mut keys) = (IdMap::default(), 0);
        let least = tree.live_bytes / SCARCE_SHARE;
        let names = (0..graph.classes.layouts.len() as u32).map(|class| graph.classes.name(class));
        let is_queue: Vec<_> = names.map(|name| name.ends_with("Queue") || name.ends_with("Deque")).collect();
        for &object in &tree.order[..tree.live] {
            let (parent, label, below) =
                (tree.parent[object as usize], tree.mark[object as usize], tree.below[object as usize]);
            let above = if parent == ROOT { 0 } else { tree.mark[parent as usize] };
            let index = if label == TRANSPARENT || above == SMALL {
                above
            } else if parent == ROOT && below < least && graph.classes.kind(label) == LabelKind::Static {
                SMALL
            } else if let Some(index) = known.get(key(above, label)) {
                index
            } else if keys < MAX_GROUPS / 2
                || (keys < MAX_GROUPS && (parent == ROOT || tree.below[parent as usize] >= least))
            {
                let index = groups.add(above, label);
                known.insert(key(above, label), index);
                keys += 1;
                index
            } else {
                above
            };
            tree.mark[object as usize] = index;
            let group = &mut groups.0[index as usize];
            group.own_bytes = group.own_bytes.saturating_add(graph.bytes(object));
            if index != above {
                group.largest = group.largest.max((below, object));
            }
            if is_queue[graph.class(object) as usize] {
                group.largest_queue = group.largest_queue.max((below, object));
            }
            if !graph.layout(object).is_container {
                group.largest_part = group.largest_part.max(graph.bytes(object));
            }
        }
        for index in (0..groups.0.len()).rev() {
            let group = &mut groups.0[index];
            group.bytes = group.bytes.saturating_add(group.own_bytes);
            let (parent, bytes, largest) = (group.parent as usize, group.bytes, group.largest.0);
            if index > 0 {
                let parent = &mut groups.0[parent];
                parent.bytes = parent.bytes.saturating_add(bytes);
                parent.largest_part = parent.largest_part.max(largest);
            }
        }
        groups
    }

    /// Adds an object group for the field `label` below `parent`, and returns its index. Returns `parent` instead if the
    /// reference path already has that field (recursion) or has the maximum depth.
    fn add(&mut self, parent: u32, label: u32) -> u32 {
        if self.labels_up(parent).count() == MAX_DEPTH || self.labels_up(parent).any(|above| above == label) {
            return parent;
        }
        self.0.push(Group { parent, label, ..Group::default() });
        self.0.len() as u32 - 1
    }

    /// The deepest group below `top` that has more than half of its bytes.
    pub(super) fn bulk(&self, top: u32) -> &Group {
        let half = self.0[top as usize].bytes / 2;
        let deepest = (0..).zip(&self.0).fold(top, |deepest, (index, group)| {
            if group.parent == deepest && group.bytes > half { index } else { deepest }
        });
        &self.0[deepest as usize]
    }

    /// An object group, then the groups above it up to its GC root.
    pub(super) fn up(&self, group: u32) -> impl Iterator<Item = u32> {
        std::iter::successors(Some(group), |group| Some(self.0[*group as usize].parent))
            .take_while(|group| *group != 0)
    }

    /// The label of the innermost field at or above `group` in which one value has most of the bytes.
    pub(super) fn collecting(&self, group: u32) -> Option<u32> {
        let mut above = self.up(group).map(|group| &self.0[group as usize]);
        above.find(|group| group.largest.0 > group.bytes / 2).map(|group| group.label)
    }

    /// The labels of the fields on the path from an object group up to its GC root.
    pub(super) fn labels_up(&self, group: u32) -> impl Iterator<Item = u32> {
        self.up(group).map(|group| self.0[group as usize].label)
    }
}

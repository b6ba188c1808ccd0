//! Merges holders that share their entries. A shared object belongs to whichever map reaches it first, so one leak would
//! otherwise appear as several small holders.

use super::choice::{Choice, Key, MAX_HOLDERS};
use super::objects::Graph;
use super::tree::Tree;
use crate::catalog::is_kafka;

/// Group indexes leave the bits of `Tree::mark` from this one on free. Each says that one holder refers to the object.
const FIRST_FLAG: usize = 32 - MAX_HOLDERS;
const GROUP: u32 = (1 << FIRST_FLAG) - 1;
/// An object counts as an entry if its holder is at least this many times as large.
const MIN_ENTRIES: u64 = 64;

pub(super) fn shared(graph: &Graph<'_>, tree: &mut Tree<'_>, choice: &mut Choice) {
    let (holders, referred) = (choice.holders.clone(), referred_bytes(graph, tree, choice));
    let classes = graph.classes;
    let is_application = |key| matches!(key, Key::Label(label) if classes.is_outside_jdk(label) && !is_kafka(&classes.declaring(label)));
    for (&(from, from_bytes), referred) in holders.iter().zip(referred) {
        // A field that shares only a few of another field's entries is not an index of them.
        let least = if matches!(from, Key::Known(_)) { 0 } else { from_bytes / 4 };
        for (&(to, _), _) in
            holders.iter().zip(referred).filter(|((_, all), bytes)| *bytes > least.max(all / 3))
        {
            let mut pair = [choice.owner(from), choice.owner(to)];
            // The merged holder keeps the most useful name.
            pair.sort_by_key(|key| match *key {
                Key::Known(_) => (2, None),
                Key::Label(label) => {
                    (u8::from(classes.is_outside_jdk(label)), choice.sizes.get(key).copied())
                }
            });
            let [part, owner] = pair;
            // Holders with different fixes stay apart.
            let has_own_fix =
                matches!(part, Key::Known(_)) || (matches!(owner, Key::Known(_)) && is_application(part));
            if part != owner && !has_own_fix {
                choice.merge(owner, part);
            }
        }
    }
}

/// For each pair of holders, the bytes of the second's entries that the first refers to.
fn referred_bytes(
    graph: &Graph<'_>,
    tree: &mut Tree<'_>,
    choice: &Choice,
) -> [[u64; MAX_HOLDERS]; MAX_HOLDERS] {
    let mut referred = [[0_u64; MAX_HOLDERS]; MAX_HOLDERS];
    if choice.holders.len() < 2 {
        return referred;
    }
    let holder_of = |mark: u32| choice.holder_of[(mark & GROUP) as usize].map(usize::from);
    for object in 1..graph.count() {
        let Some(from) = holder_of(tree.mark[object as usize]) else { continue };
        for &target in graph.references(object) {
            let (mark, flag) = (&mut tree.mark[target as usize], 1 << (FIRST_FLAG + from));
            if let Some(to) = holder_of(*mark).filter(|to| *to != from && *mark & flag == 0)
                && tree.below[target as usize] <= choice.holders[to].1 / MIN_ENTRIES
            {
                *mark |= flag;
                referred[from][to] = referred[from][to].saturating_add(tree.below[target as usize]);
            }
        }
    }
    tree.mark.iter_mut().filter(|mark| **mark > GROUP).for_each(|mark| *mark &= GROUP);
    referred
}

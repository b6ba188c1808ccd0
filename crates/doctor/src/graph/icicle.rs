//! Lays the groups out as an icicle chart: each box is as wide as its bytes, and lies below the box that refers to it.

use std::cmp::Reverse;

use super::choice::Choice;
use super::classes::Classes;
use super::groups::Groups;
use super::short_step;

const MAX_ROWS: usize = 6;
/// The icicle chart omits a box that has less than 2 % of the heap's bytes.
const LEAST_SHARE: u64 = 50;

#[derive(Debug, Clone)]
pub(crate) struct Icicle {
    pub(crate) row: usize,
    pub(crate) offset_bytes: u64,
    pub(crate) bytes: u64,
    /// The reference path steps that this box stands for. Steps that only pass their bytes on are merged with the next one.
    pub(crate) steps: Vec<String>,
    /// The rank, by size, of the heap holder that this chart box belongs to, if any.
    pub(crate) holder: Option<u8>,
}

impl Icicle {
    /// Returns the label of this box in the icicle chart of the heap: the last step of its reference path, with an ellipsis
    /// for any earlier steps.
    pub(crate) fn label(&self) -> String {
        let last = self.steps.last().map_or(String::new(), |step| short_step(step));
        if self.steps.len() > 1 { format!("… {last}") } else { last }
    }
}

pub(super) fn of(classes: &Classes, groups: &Groups, choice: &Choice) -> Vec<Icicle> {
    let group = |index: u32| &groups.0[index as usize];
    let least = (group(0).bytes / LEAST_SHARE).max(1);
    let mut large: Vec<u32> =
        (1..groups.0.len() as u32).filter(|index| group(*index).bytes >= least).collect();
    large.sort_by_key(|index| Reverse(group(*index).bytes));
    let children = |parent: u32| large.iter().copied().filter(move |index| group(*index).parent == parent);
    let mut icicles = Vec::new();
    let mut pending = vec![(0, 0, 0_u64)];
    while let Some((parent, row, mut offset_bytes)) = pending.pop() {
        for first in children(parent) {
            let mut chain = vec![first];
            let mut last = first;
            while row > 0 && choice.begins_at(groups, last).is_none() {
                let main =
                    children(last).next().filter(|child| group(*child).bytes >= group(first).bytes / 10 * 8);
                let Some(next) = main.filter(|_| children(last).count() == 1) else { break };
                chain.push(next);
                last = next;
            }
            let steps = chain.iter().map(|index| classes.step(group(*index).label)).collect();
            let (bytes, holder) = (group(last).bytes, choice.holder_of[last as usize]);
            icicles.push(Icicle { row, offset_bytes, bytes, steps, holder });
            if row + 1 < MAX_ROWS {
                pending.push((last, row + 1, offset_bytes));
            }
            offset_bytes = offset_bytes.saturating_add(bytes);
        }
    }
    icicles.sort_by_key(|icicle| (icicle.row, icicle.offset_bytes));
    icicles
}

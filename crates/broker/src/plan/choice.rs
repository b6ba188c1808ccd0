//! Chooses the budget of a node whose properties do not set one.

use super::MIB;

/// A budget that follows from the stored state has this part more, for connections that would find the pool full of state.
const MARGIN_DIVISOR: u64 = 8;

/// The budgets between which [`Sizes::choose`] decides.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sizes {
    /// The default of `memory.budget.bytes`.
    pub(crate) configured_bytes: u64,
    /// What suits the container, if the state needs no more.
    pub(crate) preferred_bytes: u64,
    /// More than any budget with which this startup has already failed.
    pub(crate) min_bytes: u64,
    /// The first budget from [`Sizes::least_bytes`] on that holds the stored state, if that can be measured.
    pub(crate) needed_bytes: Option<u64>,
    /// The largest budget that may be chosen.
    pub(crate) available_bytes: u64,
}

impl Sizes {
    /// The preferred budget, or more if the stored state needs it and it is available.
    pub(crate) fn choose(&self) -> u64 {
        self.wanted_bytes().min(self.available_bytes)
    }

    /// The budget that the node should have. State that cannot be measured counts as needing the configured one.
    pub(crate) fn wanted_bytes(&self) -> u64 {
        let with_margin = |bytes: u64| match bytes == self.preferred_bytes {
            true => bytes,
            false => (bytes + bytes / MARGIN_DIVISOR).next_multiple_of(MIB),
        };
        self.needed_bytes
            .map_or_else(|| with_margin(self.least_bytes()).max(self.configured_bytes), with_margin)
    }

    /// The budget of a node without state.
    pub(crate) fn least_bytes(&self) -> u64 {
        self.preferred_bytes.max(self.min_bytes).next_multiple_of(MIB)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_state_raises_the_preferred_budget_up_to_the_available_one() {
        // The minimum, the needed and the available size, and then the chosen and the wanted one.
        let cases = [
            (0, Some(64), 512, [64, 64]),
            (0, Some(80), 512, [90, 90]),
            (0, Some(80), 85, [85, 90]),
            (0, None, 512, [256, 256]),
            (0, None, 100, [100, 256]),
            (320, None, 512, [360, 360]),
        ];
        for (min_mib, needed_mib, available_mib, expected) in cases {
            let sizes = Sizes {
                configured_bytes: 256 * MIB,
                preferred_bytes: 64 * MIB,
                min_bytes: min_mib * MIB,
                needed_bytes: needed_mib.map(|it| it * MIB),
                available_bytes: available_mib * MIB,
            };
            assert_eq!([sizes.choose(), sizes.wanted_bytes()], expected.map(|it| it * MIB), "{sizes:?}");
        }
    }
}

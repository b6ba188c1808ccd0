//! The fixes of the table of causes, before `fixes::sizing` gives them their values.

use super::condition::Condition;

/// Stands for the setting that gives the number of the threads that each have the holder.
pub(crate) const THREAD_COUNT: &str = "threads";

/// How the value of a setting follows from the budget, which is the memory that the process can spare for a cause.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Amount {
    Total,
    /// The budget, divided by the clients or partitions that share it, and by the overhead that the setting does not count.
    Each,
    /// The same, up to 16 MiB.
    Transfer,
    /// The number of entries or threads that fit in the budget of one sharer.
    Entries,
    /// The same, up to the setting's default.
    EntriesUpTo(u64),
    /// The number of entries that fit in the budget, divided by the collections that have such entries.
    EntriesOfOne,
    /// The agent chooses the size itself.
    Auto,
    /// `socket.request.max.bytes`, if it is within the budget. Kafka refuses a request pool below that size.
    LargestRequest,
    Fixed(u64),
    Lower,
    Higher,
}

/// A condition for a fix: Kafka's release, whether the process has instances of a class, or a fact of the holder.
#[derive(Debug, Clone, Copy)]
pub(crate) enum When {
    Release(&'static str),
    /// The release is unknown, or lacks a patch. These are the first releases of their series that have it, in ascending order.
    Before(&'static [[u32; 3]]),
    Since(&'static [[u32; 3]]),
    Holder(Condition),
    Has(&'static str),
    Lacks(&'static str),
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Advice {
    /// English and Chinese. `{0}` is the first setting with its value and, for a client's, its place. `{field}` is the holder,
    /// `{filler}` the code that fills it, and `{kafka}` Kafka with its release. `{keeper}` is the field that keeps the holder's
    /// clients, `{framework}` their framework, and `{method}` the operation whose variables keep the holder.
    /// `{each}` and `{entries}` are those [`Amount`]s, and `{capacity}` is a phrase with the latter.
    pub(crate) words: [&'static str; 2],
    pub(crate) settings: &'static [(&'static str, Amount)],
    pub(crate) needs_restart: bool,
    pub(crate) when: Option<When>,
    /// What the fix costs, in English and in Chinese.
    pub(crate) cost: Option<[&'static str; 2]>,
    /// The kind in `tests/doctor/test_heap_fixes.py` that applies the fix and sees the load finish. A fix without one gets no
    /// prediction.
    pub(crate) test: &'static str,
}

pub(super) const fn restart(en: &'static str, zh: &'static str) -> Advice {
    Advice { words: [en, zh], settings: &[], needs_restart: true, when: None, cost: None, test: "" }
}

pub(super) const fn online(en: &'static str, zh: &'static str) -> Advice {
    restart(en, zh).without_restart()
}

impl Advice {
    pub(super) const fn sets(self, settings: &'static [(&'static str, Amount)]) -> Self {
        Self { settings, ..self }
    }

    pub(super) const fn costs(self, en: &'static str, zh: &'static str) -> Self {
        Self { cost: Some([en, zh]), ..self }
    }

    pub(super) const fn tested_by(self, test: &'static str) -> Self {
        Self { test, ..self }
    }

    pub(super) const fn when(self, when: When) -> Self {
        Self { when: Some(when), ..self }
    }

    pub(super) const fn without_restart(self) -> Self {
        Self { needs_restart: false, ..self }
    }
}

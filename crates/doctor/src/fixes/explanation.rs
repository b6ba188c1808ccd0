//! A cause of a failure with its fixes, and the check of whether the figures support stating that cause.
//!
//! | a cause can hold | the report |
//! |---|---|
//! | half of the exhausted memory or more | states it |
//! | a tenth to a half | names it as a candidate, and says how much is unexplained |
//! | less than a tenth | puts collecting evidence first |
//! | less than a quarter, as an upper bound | omits the cause's fixes |
//! | half or more, but only as the worst case of its settings | names it as a candidate, with its fix |
//! | an unknown amount | asks for a heap dump |
//!
//! The code in a stack trace may be the victim of whatever filled the heap, so a trace alone names no memory
//! setting of Kafka. Only a plug-in's or driver's own buffers and a wrong `security.protocol` are candidates
//! without a figure. `security.protocol` is not a fix in a heap above 1.3 GiB, unless the client is known to
//! use plaintext or also ran out of direct memory. A class histogram outranks a trace, and a dump outranks
//! both.

use super::common::{inspect_heap, take_dump};
use super::fix::Fix;
use crate::evidence::MemoryKind;
use crate::format::human;
use crate::language::{Text, text};
use crate::model::{Model, Proof};

const UNCONFIRMED: &str = "Unconfirmed";

/// How many bytes of the exhausted memory a suspected cause of an out-of-memory failure can account for.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Share {
    /// The cause's size is unknown. Only a symptom points at it: a stack frame, a thread's name, or its mere presence.
    Unknown,
    /// The most bytes that a suspected cause could hold under the settings. Such a suspect is never reported as the cause of
    /// a failure, because no evidence shows that it held that much.
    Possible(u64),
    /// The same with an assumed factor. It decides whether the fixes are offered, but is not stated.
    Assumed(u64),
    /// An estimate of the bytes that a suspected cause of the failure holds. It is based on an assumed count, so the real
    /// figure may be higher.
    About(u64),
    AtMost(u64),
}

impl Share {
    pub(crate) fn worst_case(bytes: u64, is_assumed: bool) -> Self {
        if is_assumed { Self::Assumed(bytes) } else { Self::Possible(bytes) }
    }
}

/// The explanation of a failure: its cause, the fixes, and the evidence for that cause.
#[derive(Debug)]
pub(crate) struct Explanation {
    pub(crate) cause: Text,
    pub(crate) remedies: Vec<Fix>,
    pub(crate) evidence: Vec<Proof>,
}

impl Explanation {
    pub(crate) fn new(cause: Text, remedies: Vec<Fix>) -> Self {
        Self { cause, remedies, evidence: Vec::new() }
    }

    /// A sentence without a fix.
    pub(crate) fn says(cause: Text) -> Self {
        Self::new(cause, Vec::new())
    }

    /// Appends the cause, fixes and evidence of another explanation to this one.
    pub(crate) fn and(mut self, other: Option<Self>) -> Self {
        if let Some(other) = other {
            self.cause =
                Text::join([&self.cause, &other.cause].into_iter().filter(|it| !it.en.is_empty()), " ", "");
            self.remedies.extend(other.remedies);
            self.evidence.extend(other.evidence);
        }
        self
    }

    /// Marks the explanation's cause as unconfirmed, because no figure in the evidence supports it.
    pub(crate) fn unconfirmed(self) -> Self {
        if is_unconfirmed(&self.cause) {
            return self;
        }
        let cause = text!("{UNCONFIRMED}, because no figure supports it.", "未经数据证实。");
        Self::new(cause, Vec::new()).and(Some(self))
    }

    /// Compares the bytes that a suspected cause can hold with `size`, the size of the exhausted memory. The explanation
    /// states the cause if it can hold half of `size`, and otherwise says how much is unexplained.
    ///
    /// `collect` is the advice to gather more evidence. It becomes the first fix if the cause holds less than a tenth of
    /// `size`, and the only fix if the cause cannot reach a quarter. A cause with only a worst-case estimate keeps its fixes
    /// only if that estimate reaches half of `size`.
    fn weighed(mut self, share: Share, size: Option<u64>, collect: Fix) -> Self {
        let cause = match (share, size) {
            (Share::Possible(bytes), Some(size)) if bytes < size / 2 => {
                self.remedies.clear();
                return self.weighed(Share::About(bytes), Some(size), collect);
            }
            (Share::Assumed(bytes), Some(size)) if bytes < size / 2 => {
                self.remedies.clear();
                return self.weighed(Share::Unknown, Some(size), collect);
            }
            (Share::Assumed(_), Some(_)) => text!(
                "{UNCONFIRMED}: the settings let this candidate hold much of the memory, but no figure shows that it does.",
                "未经证实：按设置，以下候选原因可能占用大量内存，但没有数据表明确实如此。"
            ),
            (Share::Possible(bytes), _) => text!(
                "{UNCONFIRMED}: the settings let this candidate hold {part}, but no figure shows that it does.",
                "未经证实：按设置，以下候选原因最多可占用 {part}，但没有数据表明确实如此。",
                part = human(bytes)
            ),
            (Share::About(bytes) | Share::AtMost(bytes), Some(size)) if bytes >= size / 2 => return self,
            (Share::About(bytes) | Share::AtMost(bytes), Some(size)) => {
                let is_bound = matches!(share, Share::AtMost(_));
                if bytes < size / if is_bound { 4 } else { 10 } {
                    self.remedies.retain(|_| !is_bound);
                    self.remedies.insert(0, collect.clone());
                }
                text!(
                    "{UNCONFIRMED}: this candidate accounts for {part} of {all}, so {rest} is unexplained.",
                    "未经证实：以下候选原因只能解释 {all} 中的 {part}，还有 {rest} 无法解释。",
                    part = human(bytes),
                    all = human(size),
                    rest = human(size - bytes)
                )
            }
            (_, Some(size)) => text!(
                "{UNCONFIRMED}: no figure shows what holds the memory, so {size} is unexplained. A candidate:",
                "未经证实：没有数据表明内存由谁持有，{size} 无法解释。候选原因：",
                size = human(size)
            ),
            (_, None) => text!(
                "{UNCONFIRMED}: the evidence does not show how much memory is held, or by what. A candidate:",
                "未经证实：现有证据看不出占用了多少内存、由谁持有。候选原因："
            ),
        };
        if !self.remedies.contains(&collect) {
            self.remedies.push(collect);
        }
        Self::new(cause, Vec::new()).and(Some(self))
    }
}

/// Whether the text of a cause is marked as unconfirmed, because it names only candidates.
pub(crate) fn is_unconfirmed(cause: &Text) -> bool {
    cause.en.contains(UNCONFIRMED)
}

/// Whether the text of a cause leaves open what has filled the memory.
pub(crate) fn is_open(cause: &Text) -> bool {
    is_unconfirmed(cause)
        || ["does not show", "No stack trace shows", "not one that the doctor knows"]
            .iter()
            .any(|words| cause.en.contains(words))
}

/// Checks whether a cause can hold enough of the exhausted heap or direct memory to be stated, and words its explanation
/// accordingly.
pub(crate) fn weigh(model: &Model<'_>, kind: MemoryKind, found: Explanation, share: Share) -> Explanation {
    match kind {
        MemoryKind::Heap => found.weighed(share, model.full_heap(), inspect_heap()),
        _ => found.weighed(share, model.sizes.direct, take_dump(model.facts)),
    }
}

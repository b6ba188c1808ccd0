//! Reads a heap dump of a bundle, and adds what its object graph shows to the evidence.
//!
//! The graph is not built for a direct memory failure: when the log has only that error, or the dump's
//! direct pool is more than half full. `--holders` builds it for such a failure too, and so does a broker's dump whose
//! settings no other evidence gives.

use super::broker_log::MemoryKind;
use super::bundle::Bundle;
use crate::catalog::Process;
use crate::graph::{Holders, analyze, most_telling};
use crate::heap::{Heap, Options, Progress};
use crate::language::Text;

/// Selects the heap dumps for which an object graph is built.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    /// Build the object graph for every heap dump except those of a direct memory failure, which the graph cannot explain.
    Relevant,
    /// Selects every heap dump, whichever kind of memory ran out.
    All,
    /// Selects only the dumps that were written on an OutOfMemoryError.
    Failures,
}

impl Bundle {
    /// Reads the heap dump with the index `file` in [`super::Evidence::files`], and finds what holds its heap.
    ///
    /// The graph is kept in an unnamed file in [`std::env::temp_dir`], or in `/var/tmp` if `TMPDIR` is unset and `/tmp` is in
    /// memory. `tell` gets its size before it is created, and the reason if that fails; the dump is then analyzed without
    /// holders.
    pub fn read_dump(
        &mut self,
        file: usize,
        options: &Options,
        scope: Scope,
        progress: &Progress,
        tell: &dyn Fn(&Text),
    ) -> Option<Heap> {
        let (heap, origin) = self.open_dump(file, options, progress)?;
        let is_wanted = scope == Scope::All || (scope == Scope::Relevant && !is_direct_failure(self, &heap));
        let lacks_settings = scope != Scope::Failures
            && !self.evidence.server_properties.iter().any(|found| found.value.has_all_listeners());
        if let Some(found) =
            analyze(&origin, &heap, |is_broker| is_wanted || (is_broker && lacks_settings), progress, tell)
        {
            if let Ok(Holders { configuration, .. }) = &found.holders
                && configuration.process == Process::Broker
                && most_telling(&self.heaps).is_none_or(|other| other.rank() <= found.rank())
            {
                self.adopt_settings(file, &configuration.settings);
            }
            if is_wanted || found.is_of_failure {
                self.heaps.push(found);
            }
        }
        Some(heap)
    }
}

/// Whether the problem is direct memory and not the heap: no heap failure was logged, and direct memory either ran out or is
/// over half full in the dump.
fn is_direct_failure(bundle: &Bundle, heap: &Heap) -> bool {
    let failures = || bundle.evidence.broker_logs.iter().flat_map(|log| &log.value.out_of_memory);
    let pool = heap.statics.direct.zip(heap.statics.max_direct_bytes);
    failures().all(|failure| failure.kind != MemoryKind::Heap)
        && (failures().any(|failure| matches!(failure.kind, MemoryKind::Direct | MemoryKind::NettyDirect))
            || pool.is_some_and(|(pool, limit)| pool.used_bytes > limit / 2))
}

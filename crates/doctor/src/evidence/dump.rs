//! Reads a heap dump of a bundle, and adds what its object graph shows to the evidence.
//!
//! The holders of the heap are not described for a direct memory failure: when the log has only that error, or the dump's
//! direct pool is more than half full. `--holders` describes them for such a failure too.

use super::broker_log::MemoryKind;
use super::bundle::Bundle;
use super::lines::Problem;
use crate::catalog::Process;
use crate::graph::{self, Holders, most_telling};
use crate::heap::{Heap, Options, Progress};
use crate::hprof::Origin;
use crate::language::{Text, text};

/// Selects the heap dumps whose holders of the heap are described.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    /// Selects every heap dump except those of a direct memory failure.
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
        let is_wanted = |bundle: &Self, heap: &Heap| {
            scope == Scope::All || (scope == Scope::Relevant && !is_direct_failure(bundle, heap))
        };
        let lacks_settings = scope != Scope::Failures
            && !self.evidence.server_properties.iter().any(|found| found.value.has_all_listeners());
        let path = self.evidence.path(file);
        let origin = self
            .spooled
            .remove(&file)
            .map_or_else(|| Origin::open(path, tell), |spooled| Origin::of_file(path, spooled, tell));
        let wants = |heap: &Heap, is_broker| is_wanted(self, heap) || (is_broker && lacks_settings);
        let (heap, found) =
            match origin.and_then(|origin| graph::read(&origin, options, wants, progress, tell)) {
                Ok(read) if read.0.objects > 0 => read,
                Ok(_) => {
                    let problem = text!(
                        "{path} is not usable: the heap dump is truncated or corrupt and has no objects",
                        "{path} 不能作为证据：堆转储被截断或已损坏，其中没有对象",
                        path = path.display()
                    );
                    return self.refuse(file, problem);
                }
                Err(error) => return self.refuse(file, text!("{error}", "无法读取：{error}")),
            };
        self.truncated.extend((!heap.condition.is_complete()).then_some(file));
        for name in heap.threads.iter().filter_map(|thread| thread.name.as_deref()) {
            super::listeners::note(name, &mut self.details);
        }
        super::listeners::apply(self);
        if let Some(found) = found {
            if let Ok(Holders { configuration, .. }) = &found.holders
                && configuration.process == Process::Broker
                && most_telling(&self.heaps).is_none_or(|other| other.rank() <= found.rank())
            {
                self.adopt_settings(file, &configuration.settings);
            }
            if is_wanted(self, &heap) || found.is_of_failure {
                self.heaps.push(found);
            }
        }
        Some(heap)
    }

    /// A dump that is unreadable or has no objects is no evidence.
    fn refuse(&mut self, file: usize, problem: Text) -> Option<Heap> {
        self.errors.push(problem.en.clone());
        self.truncated.insert(file);
        self.evidence.files.get_mut(file)?.problems.push(Problem { line: 0, text: problem });
        None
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

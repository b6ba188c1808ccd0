//! Selects the parser for each kind of evidence file, and stores its result in the collected evidence.

use super::Parser;
use super::class_histogram::ClassHistogramParser;
use super::collect::{Evidence, Found};
use super::gc_log::GcLogParser;
use super::heap_info::HeapInfoParser;
use super::jmx::JmxParser;
use super::kernel::KernelParser;
use super::lines::{Line, Problems};
use super::native_memory::NativeMemoryParser;
use super::prometheus::PrometheusParser;
use super::recognise::FileKind;
use super::thread_print::ThreadPrintParser;
use super::vm_command_line::VmCommandLineParser;
use super::vm_flags::VmFlagsParser;
use super::vm_version::VmVersionParser;

/// A parser that is fed one section of an evidence file, line by line.
pub(super) trait Reader {
    /// Parses the next line of the evidence file.
    fn line(&mut self, line: Line<'_>, problems: &mut Problems);

    /// Adds the parser's result to `evidence`. `at` identifies the file and the process that the result belongs to.
    fn keep(self: Box<Self>, at: Found<()>, evidence: &mut Evidence, problems: &mut Problems);
}

/// Pairs a parser that produces a single result with the list in the evidence to which that result is added.
struct Single<P: Parser> {
    parser: P,
    list: fn(&mut Evidence) -> &mut Vec<Found<P::Output>>,
}

impl<P: Parser> Reader for Single<P> {
    fn line(&mut self, line: Line<'_>, problems: &mut Problems) {
        self.parser.line(line, problems);
    }

    fn keep(self: Box<Self>, at: Found<()>, evidence: &mut Evidence, problems: &mut Problems) {
        let value = self.parser.finish(problems);
        (self.list)(evidence).push(at.with(value));
    }
}

/// Creates the parser for one kind of program output. Logs, settings and heap dumps are handled elsewhere.
pub(super) fn reader(kind: FileKind) -> Option<Box<dyn Reader>> {
    fn single<P: Parser + Default + 'static>(
        list: fn(&mut Evidence) -> &mut Vec<Found<P::Output>>,
    ) -> Option<Box<dyn Reader>> {
        Some(Box::new(Single { parser: P::default(), list }))
    }
    match kind {
        FileKind::VmFlags => single::<VmFlagsParser>(|all| &mut all.vm_flags),
        FileKind::VmCommandLine => single::<VmCommandLineParser>(|all| &mut all.command_lines),
        FileKind::VmVersion => single::<VmVersionParser>(|all| &mut all.versions),
        FileKind::NativeMemory => single::<NativeMemoryParser>(|all| &mut all.native_memory),
        FileKind::ClassHistogram => single::<ClassHistogramParser>(|all| &mut all.class_histograms),
        FileKind::HeapInfo => single::<HeapInfoParser>(|all| &mut all.heap_infos),
        FileKind::ThreadPrint => single::<ThreadPrintParser>(|all| &mut all.thread_prints),
        FileKind::Kernel => single::<KernelParser>(|all| &mut all.kernel),
        FileKind::Prometheus => single::<PrometheusParser>(|all| &mut all.metrics),
        FileKind::Jmx => single::<JmxParser>(|all| &mut all.metrics),
        FileKind::GcLog => single::<GcLogParser>(|all| &mut all.gc_logs),
        FileKind::BrokerLog
        | FileKind::ServerProperties
        | FileKind::SystemProperties
        | FileKind::HeapDump
        | FileKind::Folder => None,
    }
}

//! Fuzz entry points, one for each parser of this crate. Each accepts any bytes, must not panic, and checks the result where
//! it can.

use std::path::Path;

use crate::account::{Account, Class};
use crate::evidence::{self, Evidence, MAX_PROBLEMS, Problem};
use crate::findings::{self, Facts, Language, Layout};
use crate::heap::{Heap, Options, Progress};
use crate::hprof::Origin;
use crate::{alerts, compare, report, verify};

/// Checks that problems stay bounded and contain no terminal control characters.
fn check(problems: &[Problem]) {
    assert!(problems.len() <= MAX_PROBLEMS + 2, "{} problems", problems.len());
    for problem in problems {
        assert!(!problem.text.en.contains('\u{1b}'), "{problem:?}");
        assert!(problem.text.en.len() < 2000, "{problem:?}");
    }
}

macro_rules! entries {
    ($($(#[$doc:meta])* $name:ident: $parser:ident;)*) => {$(
        $(#[$doc])*
        pub fn $name(data: &[u8]) {
            let (_, problems) = evidence::parse_text::<evidence::parsers::$parser>(data);
            check(&problems);
        }
    )*};
}

entries! {
    /// Fuzzes the parser of `jcmd VM.flags` output.
    fuzz_vm_flags: VmFlagsParser;
    /// Fuzzes the parser of the output of `jcmd VM.command_line`.
    fuzz_vm_command_line: VmCommandLineParser;
    /// Fuzzes the parser of the output of `jcmd VM.version`.
    fuzz_vm_version: VmVersionParser;
    /// Fuzzes the parser of `jcmd VM.system_properties` output.
    fuzz_system_properties: SystemPropertiesParser;
    /// Fuzzes the parser of `jcmd VM.native_memory` output.
    fuzz_native_memory: NativeMemoryParser;
    /// Fuzzes the parser of `GC.class_histogram` output.
    fuzz_class_histogram: ClassHistogramParser;
    /// Fuzzes the parser of `jcmd GC.heap_info` output.
    fuzz_heap_info: HeapInfoParser;
    /// Fuzzes the parser of the output of `jcmd Thread.print`.
    fuzz_thread_print: ThreadPrintParser;
    /// Fuzzes the parser of files from `/proc` and from control groups.
    fuzz_kernel: KernelParser;
    /// Fuzzes the parser of Prometheus metrics text.
    fuzz_prometheus: PrometheusParser;
    /// Fuzzes the parser of JMX metrics text.
    fuzz_jmx: JmxParser;
    /// Fuzzes the parser of `server.properties`.
    fuzz_server_properties: ServerPropertiesParser;
    /// Fuzzes the parser of a broker's log output.
    fuzz_broker_log: BrokerLogParser;
    /// Fuzzes the parser of GC logs.
    fuzz_gc_log: GcLogParser;
}

/// Fuzzes a file of any kind through recognition, parsing and all rules, and checks that the output has no terminal control
/// characters.
pub fn fuzz_evidence(data: &[u8]) {
    let mut evidence = Evidence::default();
    evidence.read(Path::new("fuzz"), data);
    assert_eq!(evidence.files.len(), 1);
    for file in &evidence.files {
        check(&file.problems);
    }
    let found = findings::diagnose(&evidence, &[]);
    let facts = Facts::of(&evidence, &[]);
    let verification = verify::verify(&facts, &verify::Options { since_ms: Some(0), ..Default::default() });
    // Comparing the evidence with itself must show no difference.
    let comparison = compare::compare(&compare::Side::of(&evidence, &[]), &compare::Side::of(&evidence, &[]));
    assert!(
        comparison.figures.iter().all(|figure| figure.pair.change() == 0) && comparison.settings.is_empty()
    );
    for language in [Language::English, Language::Chinese] {
        let layout = Layout { width: 80, colour: false, language };
        let text = verify::verification_text(&verification, layout)
            + &compare::comparison_text(&comparison, layout)
            + &alerts::rules(&facts, None, language);
        assert!(text.chars().all(|c| c == '\n' || !c.is_control()), "a terminal would obey: {text:?}");
        assert!(verification.to_json(language).is_object());
        assert!(compare::comparison_json(&comparison, language).is_object());
        let text = findings::evidence_text(&evidence, layout) + &findings::findings_text(&found, layout);
        assert!(text.chars().all(|c| c == '\n' || !c.is_control()), "a terminal would obey: {text:?}");
        for finding in &found {
            assert!(finding.to_json(language).is_object());
        }
        check_page(&report::html(&evidence, &[], &found, language));
    }
}

/// Fuzzes the whole doctor: reads any input, including archives and mixed reports, diagnoses it and renders the report.
pub fn fuzz_bundle(data: &[u8]) {
    let bundle = evidence::Bundle::of_reader(Path::new("fuzz"), data);
    bundle.evidence().files.iter().for_each(|file| check(&file.problems));
    let diagnosis = crate::diagnosis::Diagnosis::of(&bundle, &[]);
    let text = diagnosis.summary_text(Layout::default()) + &diagnosis.findings_text(Layout::default());
    assert!(text.chars().all(|c| c == '\n' || !c.is_control()), "a terminal would obey: {text:?}");
    assert!(diagnosis.headline.cure.as_ref().is_none_or(|cure| diagnosis.fixes.first() == Some(cure)));
    assert!(diagnosis.fixes.iter().skip(1).is_sorted_by(|one, next| one.frees_bytes >= next.frees_bytes));
    check_page(&diagnosis.html(bundle.evidence(), &[], Language::English));
}

/// Checks that evidence has not become markup in a page.
fn check_page(page: &str) {
    assert!(page.chars().all(|c| c == '\n' || !c.is_control()) && page.ends_with("</html>\n"));
    for markup in ["<script", "<img", "<a href=\"h", "\" on"] {
        assert!(!page.contains(markup), "{markup} in {page}");
    }
}

/// Checks that no byte of the heap is attributed to two holders, and that the report of the holders is safe to display.
fn check_holders(origin: &Origin, heap: &Heap) {
    let mut bundle = evidence::Bundle::default();
    bundle.heaps.extend(crate::graph::analyze(origin, heap, |_| true, &Progress::default(), &|_| ()));
    for holders in bundle.heaps.iter().flat_map(|heap| &heap.holders) {
        assert!(holders.largest.iter().map(|holder| holder.bytes).sum::<u64>() <= holders.live_bytes);
        assert!(holders.largest.iter().all(|holder| holder.retained_bytes <= holder.bytes));
    }
    let diagnosis = crate::diagnosis::Diagnosis::of(&bundle, &[]);
    let text = diagnosis.summary_text(Layout::default()) + &diagnosis.findings_text(Layout::default());
    assert!(text.chars().all(|c| c == '\n' || !c.is_control()), "a terminal would obey: {text:?}");
    check_page(&diagnosis.html(bundle.evidence(), &[], Language::English));
}

/// A heap dump, plain or gzip: read, accounted for and reported. The sums must agree with each other, whatever it is.
pub fn fuzz_heap_dump(data: &[u8]) {
    let origin = Origin::of_bytes(Path::new("fuzz"), data.to_vec());
    let options = Options { threads: 1, limit_bytes: 1 << 20, ..Options::default() };
    let Ok(heap) = Heap::read_origin(&origin, &options, &Progress::default()) else { return };
    check_holders(&origin, &heap);
    let account = Account::of(&heap);
    let lines: u64 = account.lines.iter().map(|line| line.sum.count).sum();
    assert_eq!(lines, heap.allocations.len() as u64);
    let temporary = account.sum(Class::Cached).count + account.sum(Class::InFlight).count;
    assert_eq!(account.groups.iter().map(|group| group.buffers).sum::<u64>(), temporary);
    let evidence = Evidence::default();
    let dump = findings::Dump { path: Path::new("fuzz"), heap: &heap, account: &account };
    let side = compare::Side::of(&evidence, &[dump]);
    let comparison = compare::compare(&side, &side);
    assert!(comparison.groups.iter().all(|group| group.sum_bytes.change() == 0));
    verify::verify(&side.facts, &verify::Options::default());
    let layout = Layout { width: 80, colour: false, language: Language::English };
    let text = compare::comparison_text(&comparison, layout);
    assert!(text.chars().all(|c| c == '\n' || !c.is_control()), "a terminal would obey: {text:?}");
    let text = report::text(&heap, &account, layout);
    assert!(text.chars().all(|c| c == '\n' || !c.is_control()), "a terminal would obey: {text:?}");
    assert!(report::json(&heap, &account, Language::English).is_object());
    let dump = findings::Dump { path: Path::new("fuzz"), heap: &heap, account: &account };
    check_page(&report::html(&evidence, &[dump], &[], Language::Chinese));
}

#[cfg(test)]
mod tests {
    use super::*;

    type Entry = (&'static str, fn(&[u8]));

    const ENTRIES: [Entry; 17] = [
        ("bundle", fuzz_bundle),
        ("vm_flags", fuzz_vm_flags),
        ("vm_command_line", fuzz_vm_command_line),
        ("vm_version", fuzz_vm_version),
        ("system_properties", fuzz_system_properties),
        ("native_memory", fuzz_native_memory),
        ("class_histogram", fuzz_class_histogram),
        ("heap_info", fuzz_heap_info),
        ("thread_print", fuzz_thread_print),
        ("kernel", fuzz_kernel),
        ("prometheus", fuzz_prometheus),
        ("jmx", fuzz_jmx),
        ("server_properties", fuzz_server_properties),
        ("broker_log", fuzz_broker_log),
        ("gc_log", fuzz_gc_log),
        ("evidence", fuzz_evidence),
        ("heap_dump", fuzz_heap_dump),
    ];

    #[test]
    fn no_bytes_make_a_parser_panic() {
        for (name, entry) in ENTRIES {
            weir_testkit::fuzz(&weir_testkit::corpus(name), 1000, entry);
        }
    }
}

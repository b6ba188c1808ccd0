//! Fuzz entry points, one for each parser of this crate. Each accepts any bytes, must not panic, and checks the result where
//! it can.

use std::path::Path;

use crate::account::{Account, Class};
use crate::diagnosis::{self, Diagnosis};
use crate::evidence::{self, Bundle, MAX_PROBLEMS, Problem};
use crate::heap::{Options, Progress};
use crate::hprof::Origin;
use crate::language::Language;
use crate::model::Dump;
use crate::terminal::Layout;
use crate::{alerts, compare, findings, report, verify};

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

/// Fuzzes the whole doctor: reads any input, including archives and mixed reports, and writes every kind of report.
pub fn fuzz_bundle(data: &[u8]) {
    let bundle = Bundle::of_readers([("fuzz", data)]);
    bundle.evidence().files.iter().for_each(|file| check(&file.problems));
    check_reports(
        &bundle,
        &[],
        if data.len().is_multiple_of(2) { Language::English } else { Language::Chinese },
    );
}

/// Checks that every kind of report is safe to display, and that the evidence does not differ from itself.
fn check_reports(bundle: &Bundle, dumps: &[Dump<'_>], language: Language) {
    let diagnosis = Diagnosis::of(bundle, dumps);
    assert!(diagnosis.headline.cure.as_ref().is_none_or(|cure| diagnosis.fixes.first() == Some(cure)));
    assert!(
        diagnosis.fixes.iter().skip(1).is_sorted_by(|one, next| one.effect_bytes() >= next.effect_bytes())
    );
    let verification =
        diagnosis::verify(bundle, dumps, &verify::Options { since_ms: Some(0), ..Default::default() });
    let side = compare::Side::of(bundle, dumps);
    let comparison = compare::compare(&side, &side);
    assert!(
        comparison.figures.iter().all(|figure| figure.pair.change() == 0) && comparison.settings.is_empty()
    );
    assert!(comparison.groups.iter().all(|group| group.sum_bytes.change() == 0));
    let layout = Layout { width: 80, colour: false, language };
    let texts = [
        diagnosis.brief_text(layout),
        diagnosis.summary_text(layout),
        diagnosis.findings_text(layout),
        findings::evidence_text(bundle.evidence(), layout),
        verify::verification_text(&verification, layout),
        compare::comparison_text(&comparison, layout),
        alerts::rules(&side.facts, None, language),
    ];
    for text in texts.into_iter().chain(dumps.iter().map(|dump| diagnosis.dump_text(dump, layout))) {
        assert!(text.chars().all(|c| c == '\n' || !c.is_control()), "a terminal would obey: {text:?}");
    }
    assert!(verification.to_json(language).is_object());
    assert!(compare::comparison_json(&comparison, language).is_object());
    assert!(diagnosis.findings.iter().all(|finding| finding.to_json(language).is_object()));
    check_page(&diagnosis.html(bundle.evidence(), dumps, language));
}

/// Checks that evidence has not become markup in a page.
fn check_page(page: &str) {
    assert!(page.chars().all(|c| c == '\n' || !c.is_control()) && page.ends_with("</html>\n"));
    for markup in ["<script", "<img", "<a href=\"h", "\" on"] {
        assert!(!page.contains(markup), "{markup} in {page}");
    }
}

/// A heap dump, plain or gzip: read, accounted for and reported. The sums must agree with each other, whatever it is.
pub fn fuzz_heap_dump(data: &[u8]) {
    let Ok(origin) = Origin::of_bytes(Path::new("fuzz"), data) else { return };
    let options = Options { threads: 1, limit_bytes: 1 << 20, is_brief: false };
    let Ok((heap, used)) = crate::graph::read(&origin, &options, |_, _| true, &Progress::default(), &|_| ())
    else {
        return;
    };
    let mut bundle = Bundle::default();
    bundle.heaps.extend(used);
    for holders in bundle.heaps.iter().flat_map(|heap| &heap.holders) {
        assert!(holders.largest.iter().map(|holder| holder.bytes).sum::<u64>() <= holders.live_bytes);
        assert!(holders.largest.iter().all(|holder| holder.retained_bytes <= holder.bytes));
    }
    let account = Account::of(&heap);
    let lines: u64 = account.lines.iter().map(|line| line.sum.count).sum();
    assert_eq!(lines, heap.allocations.len() as u64);
    let temporary = account.sum(Class::Cached).count + account.sum(Class::InFlight).count;
    assert_eq!(account.groups.iter().map(|group| group.buffers).sum::<u64>(), temporary);
    assert!(
        serde_json::to_value(report::Json { heap: &heap, account: &account, language: Language::English })
            .is_ok()
    );
    check_reports(
        &bundle,
        &[Dump { path: Path::new("fuzz"), heap: &heap, account: &account }],
        Language::Chinese,
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    type Entry = (&'static str, fn(&[u8]));

    const ENTRIES: [Entry; 16] = [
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
        ("heap_dump", fuzz_heap_dump),
    ];

    #[test]
    fn no_bytes_make_a_parser_panic() {
        for (name, entry) in ENTRIES {
            weir_testkit::fuzz(&weir_testkit::corpus(name), 1000, entry);
        }
    }
}

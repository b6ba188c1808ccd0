//! Puts one corrupt file of every kind in a folder beside valid ones. Each must be reported with its name and position, and
//! must not change the findings from the valid files.

use std::fs;
use std::io::Write;
use std::path::Path;

use flate2::Compression;
use flate2::write::GzEncoder;
use weir_doctor::diagnosis::Diagnosis;
use weir_doctor::evidence::{Bundle, FileKind};
use weir_doctor::findings::{Finding, evidence_text};
use weir_doctor::heap::Options;
use weir_doctor::hprof::Origin;
use weir_doctor::language::Language;
use weir_doctor::terminal::Layout;

/// A test case: a valid file, a corrupt one of the same kind, the line at which the corruption is noticed (0 for the whole
/// file), and the expected message.
struct Case {
    name: &'static str,
    kind: FileKind,
    good: &'static str,
    bad: &'static str,
    line: u64,
    says: &'static str,
}

const CASES: [Case; 15] = [
    Case {
        name: "flags",
        kind: FileKind::VmFlags,
        good: "7:\n-XX:MaxDirectMemorySize=268435456 -XX:MaxHeapSize=1073741824 -XX:+UseG1GC \n",
        bad: "7:\n-XX:+UseG1GC -XX:MaxHeapSize\n",
        line: 2,
        says: "-XX:MaxHeapSize has no value",
    },
    Case {
        name: "flags-all",
        kind: FileKind::VmFlags,
        good: "[Global flags]\n   size_t MaxHeapSize = 1073741824 {product} {ergonomic}\n     bool DisableExplicitGC = true {product} {command line}\n",
        bad: "[Global flags]\n   size_t MaxHea",
        line: 2,
        says: "no flag in",
    },
    Case {
        name: "command-line",
        kind: FileKind::VmCommandLine,
        good: "VM Arguments:\njvm_args: -Xmx1g -Djdk.nio.maxCachedBufferSize=1m \njava_command: kafka.Kafka x\nLauncher Type: SUN_STANDARD\n",
        bad: "VM Arguments:\njvm_args: -Xmx1g\njava_com",
        line: 3,
        says: "this line is not part of VM.command_line",
    },
    Case {
        name: "version",
        kind: FileKind::VmVersion,
        good: "OpenJDK 64-Bit Server VM version 17.0.15+6\nJDK 17.0.15\n",
        bad: "OpenJDK 64-Bit Server VM version 17.0.15+6\nJD",
        line: 2,
        says: "this line is not part of VM.version",
    },
    Case {
        name: "system-properties",
        kind: FileKind::SystemProperties,
        good: "java.version=17.0.15\njdk.nio.maxCachedBufferSize=1m\n",
        bad: "java.version=17.0.15\nuser.name=\\u12",
        line: 2,
        says: "escape is not valid",
    },
    Case {
        name: "native-memory",
        kind: FileKind::NativeMemory,
        good: "Native Memory Tracking:\n\nTotal: reserved=2450495KB, committed=798871KB\n-  Other (reserved=167040KB, committed=167040KB)\n",
        bad: "Native Memory Tracking:\n\nTotal: reserved=2450495KB, comm",
        line: 3,
        says: "no reserved and committed sizes",
    },
    Case {
        name: "histogram",
        kind: FileKind::ClassHistogram,
        good: " num     #instances         #bytes  class name (module)\n   1: 5000 16 org.apache.kafka.common.network.SslTransportLayer\nTotal 5000 80000\n",
        bad: " num     #instances         #bytes  class name (module)\n   1: 50",
        line: 2,
        says: "invalid class histogram row",
    },
    Case {
        name: "heap-info",
        kind: FileKind::HeapInfo,
        good: " garbage-first heap   total 81920K, used 23915K [0x1, 0x2)\n",
        bad: " garbage-first heap   total 81920K, us",
        line: 1,
        says: "lacks the total and used sizes",
    },
    Case {
        name: "threads",
        kind: FileKind::ThreadPrint,
        good: "Full thread dump OpenJDK 64-Bit Server VM (17.0.15+6 mixed mode):\n\n\"main\" #1 prio=5\n   java.lang.Thread.State: RUNNABLE\n\nJNI global refs: 1, weak refs: 0\n",
        bad: "Full thread dump OpenJDK 64-Bit Server VM (17.0.15+6 mixed mode):\n\n\"mai",
        line: 3,
        says: "unterminated thread name",
    },
    Case {
        name: "kernel",
        kind: FileKind::Kernel,
        good: "Name:\tjava\nRssAnon:\t 900000 kB\nvm.max_map_count = 65530\n64000 /proc/7/maps\n",
        bad: "Name:\tjava\nRssAnon:\t 900",
        line: 2,
        says: "the value is not a valid RssAnon",
    },
    Case {
        name: "metrics",
        kind: FileKind::Prometheus,
        good: "# TYPE x gauge\njvm_buffer_pool_used_bytes{pool=\"direct\"} 260000000\n",
        bad: "# TYPE x gauge\njvm_buffer_pool_used_bytes{pool=\"dir",
        line: 2,
        says: "invalid metric sample",
    },
    Case {
        name: "jmx",
        kind: FileKind::Jmx,
        good: "kafka.server:type=socket-server-metrics:MemoryPoolAvgDepletedPercent=0.4\n",
        bad: "java.nio:type=BufferPool,name=direct:MemoryUsed=many\n",
        line: 1,
        says: "the value is not a number",
    },
    Case {
        name: "properties",
        kind: FileKind::ServerProperties,
        good: "num.network.threads=80\n",
        bad: "num.io.threads=8\nqueued.max.requests=5k\n",
        line: 2,
        says: "5k",
    },
    Case {
        name: "log",
        kind: FileKind::BrokerLog,
        good: "[2026-11-30 11:57:23,100] ERROR Processor got uncaught exception. (kafka.network.Processor)\njava.lang.OutOfMemoryError: Cannot reserve 82520280 bytes of direct buffer memory (allocated: 268000000, limit: 268435456)\n\tat kafka.network.Processor.poll(SocketServer.scala:1107)\n",
        bad: "[2026-11-30 11:57:23,100] ERROR x (y)\njava.lang.OutOfMemoryError: Cannot reserve 99999999999999999999 bytes of direct buffer memory (allocated: 2\n",
        line: 2,
        says: "a size is missing",
    },
    Case {
        name: "gc",
        kind: FileKind::GcLog,
        good: "[0.005s][info][gc,init] Memory: 1024M\n[0.9s][info][gc] GC(6) Pause Full (System.gc()) 102M->102M(175M) 4.675ms\n",
        bad: "[0.9s][info][gc] GC(6) Pause Full (System.gc()) 102M->10",
        line: 1,
        says: "truncated GC pause line",
    },
];

fn findings(folder: &Path) -> Vec<Finding> {
    Diagnosis::of(&Bundle::collect(&[folder.to_path_buf()]).unwrap(), &[]).findings
}

#[test]
fn a_corrupt_file_of_each_kind_is_named_and_the_rest_is_analysed() {
    let good = tempfile::tempdir().unwrap();
    let both = tempfile::tempdir().unwrap();
    for case in &CASES {
        fs::write(good.path().join(case.name), case.good).unwrap();
        fs::write(both.path().join(case.name), case.good).unwrap();
        // The corrupt file's name sorts after the valid one's, because the evidence that is read first takes precedence.
        fs::write(both.path().join(format!("{}.zz", case.name)), case.bad).unwrap();
    }
    let packed = |text: &str| {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
        encoder.write_all(text.as_bytes()).unwrap();
        encoder.finish().unwrap()
    };
    let whole = packed(&"num.io.threads=8\n".repeat(5_000));
    for (name, bytes, says) in [
        ("z-gzip", &whole[..whole.len() - 12], "the gzip stream is corrupt"),
        ("z-binary", &b"\x7fELF\0\0\0"[..], "unsupported binary format"),
        ("z-utf-16", &b"\xff\xfeJ\0"[..], ""),
        ("z-empty", &b""[..], ""),
    ] {
        fs::write(both.path().join(name), bytes).unwrap();
        let bundle = Bundle::collect(&[both.path().join(name)]).unwrap();
        let evidence = bundle.evidence();
        let problems = &evidence.files[0].problems;
        assert!(
            says.is_empty() || problems.iter().any(|problem| problem.text.en.contains(says)),
            "{name}: {problems:?}"
        );
    }
    let bundle = Bundle::collect(&[both.path().to_path_buf()]).unwrap();
    let evidence = bundle.evidence();
    let layout = Layout { width: 400, colour: false, language: Language::English };
    let text = evidence_text(evidence, layout);
    for case in &CASES {
        for (name, is_bad) in [(case.name.to_owned(), false), (format!("{}.zz", case.name), true)] {
            let file = evidence.files.iter().find(|file| file.path.ends_with(&name)).unwrap();
            assert_eq!(file.kinds, [case.kind], "{name}");
            if !is_bad {
                assert_eq!(file.problems, [], "{name}");
                continue;
            }
            let problem = file.problems.iter().find(|problem| problem.text.en.contains(case.says));
            let problem = problem.unwrap_or_else(|| panic!("{name}: {:?}", file.problems));
            assert_eq!(problem.line, case.line, "{name}: {problem:?}");
            let place = if case.line > 0 {
                format!("{}:{}: ", file.path.display(), case.line)
            } else {
                file.path.display().to_string()
            };
            assert!(text.contains(&format!("! {place}")), "{place} in {text}");
        }
    }
    let ids = |findings: &[Finding]| -> Vec<(&'static str, String)> {
        let mut ids: Vec<_> =
            findings.iter().map(|finding| (finding.id, finding.severity.name().to_owned())).collect();
        ids.sort();
        ids
    };
    let (expected, found) = (ids(&findings(good.path())), ids(&findings(both.path())));
    assert!(expected.len() >= 10, "{expected:?}");
    for finding in &expected {
        assert!(found.contains(finding), "{finding:?} is lost among {found:?}");
    }
}

#[test]
fn a_corrupt_heap_dump_is_named_with_its_position() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("heap.hprof");
    for (bytes, says) in [
        (&b"JAVA PROFILE 1.0.2\0\0\0"[..], "header"),
        (b"JAVA PROFILE 1.0.2\0\0\0\0\x07\0\0\0\0\0\0\0\0", "7"),
        (b"JAVA PROFILE 1.0.3\0\0\0\0\x04\0\0\0\0\0\0\0\0", "1.0.3"),
    ] {
        fs::write(&path, bytes).unwrap();
        let bundle = Bundle::collect(&[folder.path().to_path_buf()]).unwrap();
        let evidence = bundle.evidence();
        assert_eq!(evidence.files[0].kinds, [FileKind::HeapDump]);
        let error = crate::read_native(&Origin::open(&path, &|_| ()).unwrap(), &Options::default())
            .unwrap_err()
            .to_string();
        assert!(error.contains("heap.hprof") && error.contains(says), "{error}");
    }
    // This dump has a record that declares more bytes than the file has.
    fs::write(&path, b"JAVA PROFILE 1.0.2\0\0\0\0\x08\0\0\0\0\0\0\0\0\x1c\0\0\0\0\0\0\x10\0\x21").unwrap();
    let heap = crate::read_native(&Origin::open(&path, &|_| ()).unwrap(), &Options::default()).unwrap();
    assert!(heap.condition.truncated.is_some() && !heap.condition.is_complete(), "{:?}", heap.condition);
}

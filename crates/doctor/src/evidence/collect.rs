//! Holds the parsed evidence, grouped by kind, and adds the contents of a text file to it.

use std::io::Read;
use std::path::{Path, PathBuf};

use super::broker_log::BrokerLog;
use super::bundle::Bundle;
use super::class_histogram::ClassHistogram;
use super::foreign;
use super::gc_log::GcLog;
use super::heap_info::HeapInfo;
use super::kernel::Kernel;
use super::lines::{Lines, Problem, Problems, excerpt};
use super::metrics::Metrics;
use super::native_memory::NativeMemory;
use super::recognise::FileKind;
use super::sections::Sections;
use super::server_properties::ServerProperties;
use super::system_properties::SystemProperties;
use super::thread_print::ThreadPrint;
use super::vm_command_line::VmCommandLine;
use super::vm_flags::VmFlags;
use super::vm_version::VmVersion;
use crate::hprof::is_heap_dump;
use crate::language::text;
use crate::pattern::pattern;

/// The prefix of a placeholder file for output that `weir doctor capture` could not collect. The output's name and the
/// reason follow.
pub const CAPTURE_FAILED: &str = "weir doctor capture: failed: ";
/// The first line of a captured status. The rest has clients' strings, so the doctor does not take it as evidence.
pub const STATUS_HEADER: &str = "weir doctor capture: status of weir-agent.jar\n";
/// Most lines that are searched for the reason of a capture failure.
const MAX_REASON_LINES: usize = 200;

/// An input file, with what was recognized in it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FileNote {
    /// The path of the file as it was given.
    pub path: PathBuf,
    /// The kinds of evidence in the file; empty if none was recognized.
    pub kinds: Vec<FileKind>,
    /// Lines read; 0 for a heap dump.
    pub lines: u64,
    /// The parts of the file that could not be parsed.
    pub problems: Vec<Problem>,
}

/// A value that was parsed from an evidence file, with the file and process that it came from.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Found<T> {
    /// Index of the file in [`Evidence::files`].
    pub file: usize,
    /// The process id that `jcmd` printed before this output.
    pub process_id: Option<u32>,
    /// The evidence that was parsed from the file.
    pub value: T,
}

impl Found<()> {
    /// Wraps `value` as evidence from the same file and process as `self`.
    pub(super) fn with<T>(&self, value: T) -> Found<T> {
        Found { file: self.file, process_id: self.process_id, value }
    }
}

/// Everything that was parsed from the evidence files. Each kind of evidence is listed in the order in which it was given.
#[derive(Debug, Clone, Default)]
pub struct Evidence {
    pub files: Vec<FileNote>,
    pub vm_flags: Vec<Found<VmFlags>>,
    pub command_lines: Vec<Found<VmCommandLine>>,
    pub(crate) versions: Vec<Found<VmVersion>>,
    pub system_properties: Vec<Found<SystemProperties>>,
    pub native_memory: Vec<Found<NativeMemory>>,
    pub class_histograms: Vec<Found<ClassHistogram>>,
    pub heap_infos: Vec<Found<HeapInfo>>,
    pub thread_prints: Vec<Found<ThreadPrint>>,
    pub kernel: Vec<Found<Kernel>>,
    pub metrics: Vec<Found<Metrics>>,
    pub server_properties: Vec<Found<ServerProperties>>,
    pub(crate) broker_logs: Vec<Found<BrokerLog>>,
    pub gc_logs: Vec<Found<GcLog>>,
}

impl Evidence {
    /// Files that are of no known kind.
    pub fn unknown(&self) -> impl Iterator<Item = &Path> {
        self.files.iter().filter(|file| file.kinds.is_empty()).map(|file| file.path.as_path())
    }

    /// The path of a file as it was given.
    pub fn path(&self, file: usize) -> &Path {
        self.files.get(file).map_or(Path::new(""), |note| note.path.as_path())
    }
}

impl Bundle {
    /// Reads one file that is not an archive. A heap dump is only noted.
    pub(super) fn read_text(&mut self, path: &Path, input: impl Read) {
        let mut note =
            FileNote { path: path.to_path_buf(), kinds: Vec::new(), lines: 0, problems: Vec::new() };
        let mut problems = Problems::default();
        match Lines::new(input) {
            Err(error) => problems.add(0, text!("cannot read: {error}", "无法读取：{error}")),
            Ok(mut lines) => {
                let head = lines.peek();
                if is_heap_dump(head) {
                    note.kinds.push(FileKind::HeapDump);
                } else if head.starts_with(STATUS_HEADER.as_bytes()) {
                    note.kinds.push(FileKind::SystemProperties);
                } else if head.starts_with(CAPTURE_FAILED.as_bytes()) {
                    let mut texts = Vec::new();
                    while let Some(line) = lines.next(&mut problems)
                        && texts.len() < MAX_REASON_LINES
                    {
                        texts.push(line.text.trim().to_owned());
                    }
                    let what = texts.first().and_then(|text| text.strip_prefix(CAPTURE_FAILED.trim()));
                    let why = texts.iter().skip(1).rfind(|text| !text.is_empty());
                    let (what, why) = (what.unwrap_or_default().trim(), why.map_or("", String::as_str));
                    problems.add(
                        0,
                        text!(
                            "could not be captured: {what}: {why}",
                            "未能采集：{what}：{why}",
                            what = excerpt(what),
                            why = excerpt(why)
                        ),
                    );
                    note.lines = lines.count();
                } else if let Some(refusal) = foreign::refusal(head) {
                    problems.add(0, refusal);
                } else if is_own_report(head) {
                    problems
                        .add(0, text!("skipped: a report of weir doctor", "已跳过：这是 weir doctor 的报告"));
                } else {
                    let mut sections =
                        Sections::new(self, path.extension().is_some_and(|end| end == "properties"));
                    while let Some(line) = lines.next(&mut sections.problems) {
                        sections.line(line);
                    }
                    (note.kinds, problems) = sections.finish();
                    note.lines = lines.count();
                    self.truncated.extend(lines.failed.then_some(self.evidence.files.len()));
                }
            }
        }
        note.problems = problems.into_vec();
        self.evidence.files.push(note);
    }
}

/// Whether a file is an earlier report of the doctor. Such a report quotes errors and recommends settings, and neither is
/// evidence.
fn is_own_report(head: &[u8]) -> bool {
    pattern!(
        r"^(?:(?:critical|warning|fine|none|unknown|严重|警告|正常|无|未知) {4,}\S",
        r"|  \S+(?:: |：).*\d (?:lines?|行)\n",
        r#"|\{\n  "(?:headline|checks|after_files)":|#.*weir doctor --alerts|<!(?i:doctype)(?s:.*)weir doctor ·)"#,
    )
    .is_match(&String::from_utf8_lossy(head))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::evidence::sections::MAX_OUTPUTS;

    fn read(text: &[u8]) -> Evidence {
        Bundle::of_readers([("x", text)]).evidence
    }

    #[test]
    fn outputs_of_several_jcmd_calls_in_one_file_are_told_apart() {
        let text = "$ jcmd 7 VM.flags\n7:\n-XX:MaxHeapSize=1024 -XX:+UseG1GC \n7:\nVM Arguments:\njvm_args: -Xmx1k \n\
                    8:\nCommand not understood\n8:\n garbage-first heap   total 8K, used 2K [0x1)\n";
        let evidence = read(text.as_bytes());
        assert_eq!(evidence.files[0].kinds, [FileKind::VmFlags, FileKind::VmCommandLine, FileKind::HeapInfo]);
        assert_eq!(evidence.vm_flags[0].value.number("MaxHeapSize"), Some((1024, 3)));
        assert_eq!(evidence.command_lines[0].process_id, Some(7));
        assert_eq!(evidence.heap_infos[0].process_id, Some(8));
        assert_eq!(evidence.files[0].problems, []);
    }

    #[test]
    fn a_file_of_outputs_without_end_is_read_up_to_a_limit() {
        let evidence = read("7:\n-XX:+UseG1GC\n".repeat(10_000).as_bytes());
        assert_eq!(evidence.vm_flags.len(), MAX_OUTPUTS);
        assert!(evidence.files[0].problems[0].text.en.contains("more than 200 outputs"));
    }

    #[test]
    fn what_stands_before_the_first_telling_line_is_not_lost() {
        let evidence = read(b"# comment\nmy.own=1\nnum.io.threads=9\n");
        assert_eq!(evidence.server_properties[0].value.text("my.own"), Some("1"));
        let evidence = read(b"node_up 1\n# TYPE x gauge\nx 2\n");
        assert_eq!(evidence.metrics[0].value.samples, 2);
    }

    #[test]
    fn foreign_files_are_of_no_kind() {
        for (bytes, problem) in [
            (&b"hello\nworld\n"[..], None),
            (b"", None),
            (b"\x7fELF\0\0\0", Some("unsupported binary format")),
        ] {
            let evidence = read(bytes);
            assert_eq!(evidence.unknown().count(), 1);
            let problems = &evidence.files[0].problems;
            assert_eq!(!problems.is_empty(), problem.is_some(), "{problems:?}");
            assert!(problem.is_none_or(|text| problems[0].text.en.contains(text)));
        }
        let long = "no kind\n".repeat(5_000);
        assert_eq!(read(long.as_bytes()).unknown().count(), 1);
        assert_eq!(read((long + "num.io.threads=9").as_bytes()).server_properties.len(), 1);
    }

    #[test]
    fn what_could_not_be_captured_is_said() {
        let text = format!("{CAPTURE_FAILED}jcmd 7 VM.native_memory summary\n7:\nno answer within 60 s\n\n");
        let evidence = read(text.as_bytes());
        assert_eq!(evidence.files[0].kinds, []);
        let problem = &evidence.files[0].problems[0].text;
        assert_eq!(
            problem.en,
            "could not be captured: jcmd 7 VM.native_memory summary: no answer within 60 s"
        );
        assert_eq!(read(CAPTURE_FAILED.as_bytes()).files[0].problems.len(), 1);
    }

    #[test]
    fn every_kind_is_read_in_every_encoding() {
        for (text, kind) in [
            ("7:\n-XX:+UseG1GC -XX:MaxHeapSize=1024\n", FileKind::VmFlags),
            ("VM Arguments:\njvm_args: -Xmx1k\n", FileKind::VmCommandLine),
            ("OpenJDK 64-Bit Server VM version 17.0.15+6\nJDK 17.0.15\n", FileKind::VmVersion),
            ("#Mon Nov 30\njava.version=17.0.15\n", FileKind::SystemProperties),
            ("Native Memory Tracking:\n\nTotal: reserved=9KB, committed=8KB\n", FileKind::NativeMemory),
            (
                " num     #instances         #bytes  class name\n   1: 5 16 a.B\nTotal 5 80\n",
                FileKind::ClassHistogram,
            ),
            (" garbage-first heap   total 81920K, used 23915K [0x1, 0x2)\n", FileKind::HeapInfo),
            (
                "Full thread dump OpenJDK 64-Bit Server VM (17.0.15+6 mixed mode):\n\n\"main\" #1 prio=5\n\nJNI global refs: 1\n",
                FileKind::ThreadPrint,
            ),
            ("Name:\tjava\nRssAnon:\t 900000 kB\n", FileKind::Kernel),
            ("# TYPE x gauge\njvm_buffer_pool_used_bytes{pool=\"direct\"} 5\n# EOF\n", FileKind::Prometheus),
            ("java.nio:type=BufferPool,name=direct:MemoryUsed=5\n", FileKind::Jmx),
            ("# mine\nnum.network.threads=80\n", FileKind::ServerProperties),
            ("[2026-11-30 11:57:23,100] INFO x (y)\n", FileKind::BrokerLog),
            ("[0.9s][info][gc] GC(6) Pause Full (System.gc()) 102M->102M(175M) 4.675ms\n", FileKind::GcLog),
        ] {
            let dos = text.replace('\n', "\r\n");
            let wide = |to: fn(u16) -> [u8; 2]| {
                format!("\u{feff}{dos}").encode_utf16().flat_map(to).collect::<Vec<u8>>()
            };
            let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
            std::io::Write::write_all(&mut encoder, dos.as_bytes()).unwrap();
            for (how, bytes) in [
                ("plain", text.as_bytes().to_vec()),
                ("CRLF", dos.as_bytes().to_vec()),
                ("mark", format!("\u{feff}{dos}").into_bytes()),
                ("UTF-16", wide(u16::to_le_bytes)),
                ("UTF-16, high bytes first", wide(u16::to_be_bytes)),
                ("gzip", encoder.finish().unwrap()),
            ] {
                let evidence = read(&bytes);
                assert_eq!(evidence.files[0].kinds, [kind], "{how}: {text}");
                assert_eq!(evidence.files[0].problems, [], "{how}: {text}");
            }
        }
    }

    #[test]
    fn a_heap_dump_is_noted_and_left_to_its_reader() {
        let evidence = read(b"JAVA PROFILE 1.0.2\0\0\0\0\x08");
        assert_eq!(evidence.files.iter().filter(|file| file.kinds == [FileKind::HeapDump]).count(), 1);
    }

    #[test]
    fn a_containers_output_holds_log_gc_and_settings() {
        let text = "[2026-11-30 11:00:00,000] INFO KafkaConfig values: \n\tnum.io.threads = 9\n (kafka.server.KafkaConfig)\n\
                    [0.891s][info][gc] GC(6) Pause Full (System.gc()) 102M->102M(175M) 4.675ms\n\
                    [2026-11-30 11:00:01,000] ERROR x\njava.lang.OutOfMemoryError: Direct buffer memory\n";
        let evidence = read(text.as_bytes());
        assert_eq!(evidence.gc_logs[0].value.system_gc.count, 1);
        assert_eq!(evidence.server_properties[0].value.number("num.io.threads").value, 9);
        assert_eq!(evidence.broker_logs[0].value.out_of_memory.len(), 1);
    }

    #[test]
    fn subfolders_are_read_and_missing_paths_are_errors() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("b"), b"num.io.threads=9\n").unwrap();
        fs::write(dir.path().join("a"), b"?").unwrap();
        fs::create_dir(dir.path().join("deeper")).unwrap();
        fs::write(dir.path().join("deeper/c"), b"num.io.threads=9\n").unwrap();
        std::os::unix::fs::symlink("nowhere", dir.path().join("lost")).unwrap();
        std::os::unix::fs::symlink("loop", dir.path().join("loop")).unwrap();
        std::os::unix::fs::symlink("/dev/zero", dir.path().join("endless")).unwrap();
        let evidence = Bundle::collect(&[dir.path().to_path_buf()]).unwrap().evidence;
        assert_eq!(evidence.files.len(), 4);
        assert_eq!(evidence.path(2), dir.path().join("deeper/c"));
        assert_eq!(evidence.path(1), dir.path().join("b"));
        let folder = evidence.files.last().unwrap();
        assert_eq!((folder.path.as_path(), folder.kinds.as_slice()), (dir.path(), &[FileKind::Folder][..]));
        let said: Vec<_> = folder.problems.iter().map(|problem| problem.text.en.as_str()).collect();
        assert_eq!(said, ["pipe or device skipped: endless", "broken link: loop", "broken link: lost"]);
        let error = Bundle::collect(&[dir.path().join("absent")]).unwrap_err();
        assert!(error.to_string().contains("absent"), "{error}");
    }
}

//! Recognizes which kind of program output a line of evidence starts or continues.

use crate::language::{Text, text};
use crate::pattern::pattern;

use super::{broker_log, gc_log, heap_info, jmx, kernel, prometheus, vm_version};

/// The recognized kind of a file, or of a part of one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum FileKind {
    /// The output of `jcmd VM.flags`.
    VmFlags,
    /// `jcmd VM.command_line`.
    VmCommandLine,
    /// `jcmd VM.version`.
    VmVersion,
    /// The output of `jcmd VM.system_properties`.
    SystemProperties,
    /// `jcmd VM.native_memory`.
    NativeMemory,
    /// `jcmd GC.class_histogram`.
    ClassHistogram,
    /// `jcmd GC.heap_info`.
    HeapInfo,
    /// `jcmd Thread.print`.
    ThreadPrint,
    /// Files of `/proc` and `/sys/fs/cgroup`.
    Kernel,
    /// Metrics from an exporter, in Prometheus' text format.
    Prometheus,
    /// Metrics as JMX text.
    Jmx,
    /// Kafka's `server.properties`.
    ServerProperties,
    /// A broker's log.
    BrokerLog,
    /// A GC log.
    GcLog,
    /// A heap dump.
    HeapDump,
    /// A folder of evidence files that was not read completely.
    Folder,
}

impl FileKind {
    /// The name of this kind of evidence file in a report.
    pub fn label(self) -> Text {
        match self {
            Self::Kernel => text!("kernel", "内核"),
            Self::Prometheus | Self::Jmx => text!("metrics", "指标"),
            Self::BrokerLog => text!("log", "日志"),
            Self::GcLog => text!("GC log", "GC 日志"),
            Self::HeapDump => text!("heap dump", "堆转储"),
            Self::Folder => text!("directory", "目录"),
            _ => Text::verbatim(self.name()),
        }
    }

    /// The name by which a user knows this kind of evidence.
    pub fn name(self) -> &'static str {
        match self {
            Self::VmFlags => "VM.flags",
            Self::VmCommandLine => "VM.command_line",
            Self::VmVersion => "VM.version",
            Self::SystemProperties => "VM.system_properties",
            Self::NativeMemory => "VM.native_memory",
            Self::ClassHistogram => "GC.class_histogram",
            Self::HeapInfo => "GC.heap_info",
            Self::ThreadPrint => "Thread.print",
            Self::Kernel => "kernel",
            Self::Prometheus | Self::Jmx => "metrics",
            Self::ServerProperties => "server.properties",
            Self::BrokerLog => "broker log",
            Self::GcLog => "GC log",
            Self::HeapDump => "heap dump",
            Self::Folder => "folder",
        }
    }
}

/// Recognizes which kind of program output a line belongs to; `None` if the line does not identify one.
pub(crate) fn recognise(text: &str) -> Option<FileKind> {
    let trimmed = text.trim();
    if trimmed.is_empty() {
        return None;
    }
    if pattern!(r"^(?:\[Global flags\]$|(?:-XX:[!-~]*[^\s\x22',;.]\s*)+$|-XX:CICompilerCount=|\w+ +\w+ +:?=.*\{[\w ,]+\}$)").is_match(trimmed) {
        return Some(FileKind::VmFlags);
    }
    if trimmed == "VM Arguments:"
        || trimmed.starts_with("jvm_args: ")
        || trimmed.starts_with("java_command: ")
    {
        return Some(FileKind::VmCommandLine);
    }
    if pattern!(r"^(?:Native Memory Tracking:|Total: reserved=|-[\w ]+\(reserved=)").is_match(trimmed)
        || trimmed.starts_with("Native memory tracking is not enabled")
        || trimmed.starts_with("Detail tracking is not enabled")
    {
        return Some(FileKind::NativeMemory);
    }
    if pattern!(r"^(?:num\s+#instances\s+#bytes|(?:\d+:\s*)*[\d,]+\s+[\d,]+\s+(?:\[+[A-Z]|[a-z]\w*\.)\S*(?: \(.*\))?$)").is_match(trimmed) {
        return Some(FileKind::ClassHistogram);
    }
    if pattern!(r#"^(?:Full thread dump |".*" .*prio=\d)"#).is_match(trimmed) {
        return Some(FileKind::ThreadPrint);
    }
    if vm_version::is_head(trimmed) && !trimmed.starts_with('[') {
        return Some(FileKind::VmVersion);
    }
    if heap_info::is_head(text) {
        return Some(FileKind::HeapInfo);
    }
    if kernel::is_head(text.trim_end()) {
        return Some(FileKind::Kernel);
    }
    if jmx::is_jmx(text) {
        return Some(FileKind::Jmx);
    }
    if trimmed.starts_with("# HELP ") || trimmed.starts_with("# TYPE ") {
        return Some(FileKind::Prometheus);
    }
    if gc_log::is_gc_line(text) {
        return Some(FileKind::GcLog);
    }
    if broker_log::is_log_line(text) {
        return Some(FileKind::BrokerLog);
    }
    // A line without labels counts as a Prometheus sample only if its name has an underscore, as in `a_b 1`.
    let is_sample = trimmed.contains('{')
        || trimmed.split_once(' ').is_some_and(|(name, _)| name.contains('_') && !name.ends_with(':'));
    if is_sample && prometheus::sample(trimmed).is_some() {
        return Some(FileKind::Prometheus);
    }
    None
}

/// Whether a line that cannot be recognized by itself may continue a program's output of this kind, even if truncated. Prose
/// cannot, so it is never reported as a syntax error.
pub(super) fn continues(kind: FileKind, text: &str) -> bool {
    let shape = match kind {
        FileKind::VmFlags => pattern!(r"^(?:bool|u?intx?|uint64_t|size_t|double|ccstr(?:list)?) "),
        FileKind::VmCommandLine => pattern!(r"^(?:java_c|Launcher Type:)"),
        FileKind::VmVersion => pattern!(r"^JDK?(?: \d\S*)?$"),
        FileKind::NativeMemory => pattern!(r"^(?:\(|malloc:|mmap:|Total:|Details:|Virtual memory map:|\[0x)"),
        FileKind::ClassHistogram => pattern!(r"^(?:-{8}|\d+:\s+\d|Total\s+\d)"),
        FileKind::HeapInfo => pattern!(
            r"^(?:Metaspace |class space|region size|\w+ +space |\d+[KMG] (?:max|total)|\d+ x |Tenured)"
        ),
        FileKind::ThreadPrint => pattern!(
            r#"^(?:"|at |java\.lang\.Thread\.State|JNI global|_java_thread_list|Threads class|0x|\}|No compile|Locked own|None$)|<0x|<no object"#
        ),
        FileKind::Kernel => {
            pattern!(r"^(?:Max [a-z ]+  |[A-Z][a-z][\w()]*:(?:\t|\s+\d+(?: kB)?$)|/sys/fs/cgroup/)")
        }
        FileKind::Prometheus => pattern!(r"^(?:# EOF|[a-z][\w:]*(?:\{| [\d.]+$)|[a-z]+_\w+ \S+$)"),
        FileKind::Jmx => pattern!(r"^(?:\d{10,},|time[=,\t ]+\d|\w+ = .*;$)"),
        FileKind::BrokerLog => {
            return super::failure::is_exception(text)
                || pattern!(r"^\.\.\. ?\d* ?(?:more|common|$)|^…|^(?:INFO|WARN|ERROR|FATAL) ")
                    .is_match(text);
        }
        _ => return false,
    };
    shape.is_match(text)
}

/// Whether a line is the header of a `jcmd` output, such as a thread dump. Such a line ends any earlier output of the same
/// kind.
pub(super) fn restarts(text: &str) -> bool {
    pattern!(
        r"^(?:Full thread dump |num\s+#instances|Native Memory Tracking:|VM Arguments:|\[Global flags\])"
    )
    .is_match(text)
}

/// The process id of a line that `jcmd` puts before its output.
pub(crate) fn process_id(text: &str) -> Option<u32> {
    text.strip_suffix(':')?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_line_of_each_kind_gives_it_away() {
        for (text, kind) in [
            ("-XX:CICompilerCount=2 -XX:+UseG1GC", FileKind::VmFlags),
            ("[Global flags]", FileKind::VmFlags),
            ("VM Arguments:", FileKind::VmCommandLine),
            ("OpenJDK 64-Bit Server VM version 17.0.15+6", FileKind::VmVersion),
            ("Native Memory Tracking:", FileKind::NativeMemory),
            (" num     #instances         #bytes  class name (module)", FileKind::ClassHistogram),
            ("Full thread dump OpenJDK 64-Bit Server VM (17.0.15+6 mixed mode):", FileKind::ThreadPrint),
            (" garbage-first heap   total 81920K, used 23915K [0x1)", FileKind::HeapInfo),
            ("Name:\tjava", FileKind::Kernel),
            ("VmRSS:\t  612344 kB", FileKind::Kernel),
            (
                "Limit                     Soft Limit           Hard Limit           Units     ",
                FileKind::Kernel,
            ),
            ("0-7f ---p 00000000 00:00 0                          [rollup]", FileKind::Kernel),
            ("0::/system.slice/kafka.service", FileKind::Kernel),
            ("9:memory:/docker/0123abcd", FileKind::Kernel),
            ("/sys/fs/cgroup/memory.max:536870912", FileKind::Kernel),
            ("vm.max_map_count = 65530", FileKind::Kernel),
            ("812 /proc/7/maps", FileKind::Kernel),
            ("# TYPE x gauge", FileKind::Prometheus),
            ("jvm_buffer_pool_used_bytes{pool=\"direct\"} 5", FileKind::Prometheus),
            ("java_nio_direct_memoryused 5", FileKind::Prometheus),
            ("java.nio:type=BufferPool,name=direct:MemoryUsed=5", FileKind::Jmx),
            ("\"time\",\"java.nio:type=BufferPool,name=direct:Count\"", FileKind::Jmx),
            ("[0.003s][info][gc] Using G1", FileKind::GcLog),
            ("[2026-11-30 11:57:23,123] INFO starting (kafka.server.KafkaServer)", FileKind::BrokerLog),
            ("java.lang.OutOfMemoryError: Direct buffer memory", FileKind::BrokerLog),
            ("2026-11-30T11:00:00.000Z ERROR [x] y", FileKind::BrokerLog),
        ] {
            assert_eq!(recognise(text), Some(kind), "{text}");
        }
    }

    #[test]
    fn other_text_is_of_no_kind() {
        for text in [
            "",
            "hello world 5",
            "a b c",
            "total 5",
            "user.name=root",
            "key: value",
            "{\"a\": 1}",
            "5",
            "-5",
            "ERROR",
            "Name: x",
            "11:57:23: it began",
        ] {
            assert_eq!(recognise(text), None, "{text}");
        }
        assert_eq!(process_id("10632:"), Some(10632));
        assert_eq!(process_id("10632: x"), None);
        assert_eq!(process_id(":"), None);
    }
}

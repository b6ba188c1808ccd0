//! `weir doctor capture`: collects evidence from a JVM and the kernel into a new folder, cheapest steps first.
//!
//! Invariants: nothing is written until the folder is known not to be Kafka's; a file with its final name is complete; a failed
//! step does not affect the others; possible secrets are omitted from settings and command lines.
//!
//! - `proc-status.txt`, `proc-limits.txt`, `proc-smaps_rollup.txt`: from `/proc/N`. JVM pause: none.
//! - `cgroup.txt`: from `/proc/N/cgroup`, and `memory.*` of each cgroup up to the root. JVM pause: none.
//! - `machine.txt`: from `/proc/meminfo`, `vm.max_map_count`, number of mappings. JVM pause: none.
//! - `server.properties`: from the file named on the broker's command line. JVM pause: none.
//! - `VM.version.txt`, `VM.flags.txt`, `VM.flags-all.txt`, `VM.command_line.txt`, `VM.system_properties.txt`,
//!   `GC.heap_info.txt`, `VM.native_memory.txt`: from `jcmd`. JVM pause: negligible.
//! - `weir-agent.txt`: the status of `weir-agent.jar`, if it is loaded. JVM pause: none.
//! - `Thread.print.txt`: from `jcmd`. JVM pause: milliseconds.
//! - `GC.class_histogram.txt`: from `jcmd N GC.class_histogram -all`. JVM pause: about 1 s per GiB of heap.
//! - `cluster.txt`: from the cluster, if its address is given. JVM pause: none.
//! - `heap.hprof`: from `jcmd N GC.heap_dump -all`, written by the JVM itself. JVM pause: about 1 s per 125 MiB of heap.

mod agent;
mod cluster;
mod folder;
mod jcmd;
mod kernel;
mod place;
mod secrets;
mod target;

use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use weir_client::ClientConfig;
use weir_doctor::evidence::{Bundle, CAPTURE_FAILED};

pub(crate) use place::Place;
pub(crate) use target::Target;

/// The assumed rate at which a JVM writes a heap dump to a slow disk, in bytes per second.
const DUMP_BYTES_PER_SECOND: u64 = 125 << 20;
/// The assumed speed at which the JVM scans its heap for a class histogram, in bytes per second.
const WALK_BYTES_PER_SECOND: u64 = 1 << 30;
/// The minimum timeout of a heap dump. The timeout is ten times the estimated duration if that is longer.
const DUMP_TIMEOUT: Duration = Duration::from_secs(600);
/// The name of the dump in the folder.
pub(crate) const DUMP: &str = "heap.hprof";

/// One `jcmd` command whose output is captured.
#[derive(Debug, Clone, Copy)]
struct JcmdCommand {
    /// The name of the file to which the command's output is written.
    file: &'static str,
    /// The arguments of `jcmd`.
    words: &'static [&'static str],
    /// Whether the command pauses the JVM for a time that grows with the heap.
    walks_heap: bool,
}

impl JcmdCommand {
    const fn new(file: &'static str, words: &'static [&'static str]) -> Self {
        Self { file, words, walks_heap: false }
    }
}

/// The `jcmd` commands to run, cheapest first.
fn questions(live: bool) -> Vec<JcmdCommand> {
    // Without `-all`, the histogram runs a GC first, which frees unreferenced buffers that still hold memory.
    let histogram: &[&str] = if live { &["GC.class_histogram"] } else { &["GC.class_histogram", "-all"] };
    vec![
        JcmdCommand::new("VM.version.txt", &["VM.version"]),
        JcmdCommand::new("VM.flags.txt", &["VM.flags"]),
        JcmdCommand::new("VM.flags-all.txt", &["VM.flags", "-all"]),
        JcmdCommand::new("VM.command_line.txt", &["VM.command_line"]),
        JcmdCommand::new("VM.system_properties.txt", &["VM.system_properties"]),
        JcmdCommand::new("GC.heap_info.txt", &["GC.heap_info"]),
        JcmdCommand::new("VM.native_memory.txt", &["VM.native_memory", "summary"]),
        JcmdCommand::new("Thread.print.txt", &["Thread.print"]),
        JcmdCommand { walks_heap: true, ..JcmdCommand::new("GC.class_histogram.txt", histogram) },
    ]
}

/// The outcome of capturing one file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct FileOutcome {
    /// The file's name in the capture directory.
    pub(crate) file: String,
    /// The file's size.
    pub(crate) bytes: u64,
    /// How long the capture of this file took.
    pub(crate) took: Duration,
    /// Why the capture failed, if it did. The file then holds the error.
    pub(crate) failure: Option<String>,
}

/// The estimated cost of a heap dump.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct DumpEstimate {
    /// The bytes of the JVM's heap that are in use.
    pub(crate) heap_bytes: u64,
    /// The estimated time for which taking the heap dump pauses the JVM.
    pub(crate) pause: Duration,
}

/// A capture of diagnostic files from a running JVM, while it is in progress.
#[derive(Debug)]
pub(crate) struct Capture<'t> {
    target: &'t Target,
    place: &'t Place,
    jcmd: PathBuf,
    timeout: Duration,
    live: bool,
    heap_bytes: Option<u64>,
    has_agent: bool,
}

impl<'t> Capture<'t> {
    /// Prepares a capture by locating `jcmd`.
    ///
    /// # Errors
    /// There is no `jcmd`.
    pub(crate) fn new(
        target: &'t Target,
        place: &'t Place,
        jcmd: Option<&Path>,
        timeout: Duration,
        live: bool,
    ) -> Result<Self, String> {
        let jcmd = jcmd::find(jcmd, target)?;
        Ok(Self { target, place, jcmd, timeout, live, heap_bytes: None, has_agent: false })
    }

    /// The path of the `jcmd` executable that this capture runs.
    pub(crate) fn jcmd(&self) -> &Path {
        &self.jcmd
    }

    /// Captures everything except the heap dump. `before` is called with how long a step may pause the JVM,
    /// and `taken` with each file's outcome.
    pub(crate) fn all_but_heap_dump(
        &mut self,
        mut before: impl FnMut(&str, Duration),
        mut taken: impl FnMut(FileOutcome),
    ) {
        for (name, text) in kernel::texts(self.target) {
            taken(self.text(name, text));
        }
        if let Some(settings) = &self.target.settings {
            let text = settings.text.clone().and_then(|text| secrets::settings(&text, &settings.path));
            taken(self.text("server.properties", text));
        }
        for question in questions(self.live) {
            if question.walks_heap {
                let seconds = self.heap_bytes.unwrap_or(0).div_ceil(WALK_BYTES_PER_SECOND);
                before(&question.words.join(" "), Duration::from_secs(seconds));
            }
            taken(self.ask(&question));
            if std::mem::take(&mut self.has_agent) {
                taken(self.text("weir-agent.txt", agent::status(self.target, self.timeout)));
            }
        }
    }

    /// Captures what only the cluster knows about the broker.
    pub(crate) fn cluster(&self, config: ClientConfig) -> FileOutcome {
        let (name, began) = ("cluster.txt", Instant::now());
        let text = cluster::describe(config, self.target.node_id, self.timeout);
        self.note(name, &[], began, text.and_then(|text| self.write(name, &text)))
    }

    /// Estimates the cost of a heap dump. Returns `None` if neither the heap's size nor the resident memory
    /// is known.
    pub(crate) fn estimate(&self) -> Option<DumpEstimate> {
        let heap_bytes = self.heap_bytes.or_else(|| self.target.resident_bytes())?;
        let pause = Duration::from_secs(heap_bytes.div_ceil(DUMP_BYTES_PER_SECOND));
        Some(DumpEstimate { heap_bytes, pause })
    }

    /// The reason why the disk has no space for the heap dump, or `None` if it fits or its size is unknown.
    pub(crate) fn space_shortage(&self, estimate: Option<DumpEstimate>) -> Option<String> {
        let heap_bytes = estimate?.heap_bytes;
        self.place.space_shortage_for(heap_bytes, self.target)
    }

    /// Takes the heap dump, whose file the JVM itself writes.
    pub(crate) fn dump(&self, estimate: Option<DumpEstimate>) -> FileOutcome {
        let began = Instant::now();
        // `-all` spares the broker a full GC, and keeps unreferenced buffers that still hold memory visible
        // in the dump.
        let partial = self.place.path().join(folder::INBOX).join(DUMP);
        let quoted = format!("\"{}\"", partial.display());
        let words: Vec<&str> = match self.live {
            true => vec!["GC.heap_dump", &quoted],
            false => vec!["GC.heap_dump", "-all", &quoted],
        };
        let timeout =
            DUMP_TIMEOUT.max(estimate.map_or(DUMP_TIMEOUT, |estimate| estimate.pause.saturating_mul(10)));
        let outcome = self.place.folder.receive(DUMP, self.target.uid, || {
            match jcmd::call(&self.jcmd, self.target, &words, timeout) {
                Ok(output) if output.contains("Heap dump file created") => Ok(()),
                // The JVM reports a failed heap dump only in the output of `jcmd`.
                Ok(reason) | Err(reason) => Err(io::Error::other(reason)),
            }
        });
        self.note(DUMP, &words, began, outcome.map_err(|error| error.to_string()))
    }

    /// Runs one `jcmd` command and saves its output in the capture folder.
    fn ask(&mut self, question: &JcmdCommand) -> FileOutcome {
        let began = Instant::now();
        let outcome = jcmd::call(&self.jcmd, self.target, question.words, self.timeout).and_then(|output| {
            if question.file == "GC.heap_info.txt" {
                let bundle = Bundle::of_readers([(question.file, output.as_bytes())]);
                let info = bundle.evidence().heap_infos.first();
                self.heap_bytes = info.and_then(|info| info.value.used).map(|(bytes, _)| bytes);
            }
            self.has_agent = question.file == "VM.system_properties.txt"
                && output.contains(weir_doctor::model::agent::WINDOW_PROPERTY);
            self.write(question.file, &secrets::jvm(question.words[0], &output)?)
        });
        self.note(question.file, question.words, began, outcome)
    }

    /// Writes already collected text to the capture file `name`, or records the reason why the text is missing.
    fn text(&self, name: &str, text: Result<String, String>) -> FileOutcome {
        self.note(name, &[], Instant::now(), text.and_then(|text| self.write(name, &text)))
    }

    fn write(&self, name: &str, text: &str) -> Result<(), String> {
        self.place.folder.write(name, text).map_err(|error| format!("{name}: {error}"))
    }

    /// Reports the outcome of capturing one file. If it failed, the error text is saved in the capture folder instead of the
    /// file's content.
    fn note(&self, name: &str, words: &[&str], began: Instant, outcome: Result<(), String>) -> FileOutcome {
        let took = began.elapsed();
        let (file, failure) = match outcome {
            Ok(()) => (name.to_owned(), None),
            Err(reason) => {
                let reason = reason.lines().map(weir_doctor::secrets::redact).collect::<Vec<_>>().join("\n");
                let file = format!("{name}.failed");
                let what = if words.is_empty() {
                    name.to_owned()
                } else {
                    format!("jcmd {} {}", self.target.pid, words.join(" "))
                };
                // Saving the error text may fail too, if the capture folder caused the error. The caller is still told of
                // the failure.
                let _ = self.write(&file, &format!("{CAPTURE_FAILED}{what}\n{reason}\n"));
                let mut reason =
                    reason.lines().map(str::trim).filter(|line| !line.is_empty() && !line.ends_with(':'));
                (file, Some(reason.next_back().unwrap_or("no reason was given").to_owned()))
            }
        };
        let bytes = self.place.folder.size_of(&file);
        FileOutcome { file, bytes, took, failure }
    }
}

/// The path and the content of a broker's properties file.
#[derive(Debug)]
pub(crate) struct Settings {
    /// The path of the broker's properties file, as the broker process names it.
    pub(crate) path: PathBuf,
    /// The content of the broker's properties file, or the reason why it cannot be read.
    pub(crate) text: Result<String, String>,
}

//! Facts combined from all evidence: the JVM, its heap, the direct memory limit and its origin, the pool, and the broker's
//! settings. Each fact keeps its sources.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use serde_json::{Value, json};

use super::owner::Owner;
use super::protocol::decode_size;
use crate::account::Account;
use crate::evidence::{
    BrokerLog, ClassRow, Evidence, FileKind, Found, Kernel, MemoryKind, Metric, NativeMemory, OutOfMemory,
    ServerProperties, ThreadRole, as_bytes,
};
use crate::format::exact;
use crate::heap::Heap;
use crate::jvm_plan::{JvmInputs, JvmPlan, JvmTerm, jvm_plan, main_settings};
use crate::language::{Language, Text, text};
use crate::secrets::redact;

/// A citation of an evidence file: the file, the line, and what it says there.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Proof {
    /// The path of the evidence file, as the user gave it.
    pub file: PathBuf,
    /// The line number in the evidence file, counted from 1, or 0 for the file as a whole.
    pub line: u64,
    /// A quotation or summary of what the cited file or line says.
    pub says: Text,
}

/// Converts a citation of the evidence to JSON.
pub(crate) fn proof_json(proof: &Proof, language: Language) -> Value {
    json!({ "file": proof.file.to_string_lossy(), "line": proof.line, "says": proof.says.get(language) })
}

/// A heap dump with the sums of its native allocations.
#[derive(Debug, Clone, Copy)]
pub struct Dump<'e> {
    /// The path of the heap dump, as the user gave it.
    pub path: &'e Path,
    /// The parsed content of the heap dump.
    pub heap: &'e Heap,
    /// The totals of the native memory allocations that were found in the heap dump.
    pub account: &'e Account,
}

impl Dump<'_> {
    /// Returns a citation of this heap dump as evidence for the statement `says`.
    pub(crate) fn proof(&self, says: impl Into<Text>) -> Proof {
        Proof { file: self.path.to_path_buf(), line: 0, says: says.into() }
    }
}

/// A value derived from the evidence, together with the places in the evidence that show it.
#[derive(Debug, Clone, PartialEq)]
pub struct Cited<T> {
    /// The value of the fact.
    pub value: T,
    /// The places in the evidence that show the value.
    pub(crate) proofs: Vec<Proof>,
}

/// The origin of the direct memory limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LimitReason {
    /// `-XX:MaxDirectMemorySize` sets the limit.
    Flag,
    /// `-XX:MaxDirectMemorySize` is not set, so the direct memory limit equals the maximum heap size.
    Heap,
    /// The direct memory limit is known only from an OutOfMemoryError's message or from a heap dump.
    Message,
}

/// The facts that the evidence establishes about one JVM and the broker that runs in it.
#[derive(Debug)]
pub struct Facts<'e> {
    /// All evidence that was read from text files.
    pub evidence: &'e Evidence,
    /// The heap dumps in the evidence.
    pub dumps: Vec<Dump<'e>>,
    /// Major version of the JDK.
    pub java: Option<Cited<u32>>,
    /// The maximum heap size, in bytes.
    pub max_heap: Option<Cited<u64>>,
    /// The limit of direct memory in bytes.
    pub limit: Option<Cited<(u64, LimitReason)>>,
    /// The bytes in use in the JVM's direct buffer pool, as last seen in metrics.
    pub pool_used: Option<Cited<u64>>,
}

impl<'e> Facts<'e> {
    /// Derives the facts from the text evidence and the heap dumps.
    pub fn of(evidence: &'e Evidence, dumps: &[Dump<'e>]) -> Self {
        let mut facts = Self {
            evidence,
            dumps: dumps.to_vec(),
            java: None,
            max_heap: None,
            limit: None,
            pool_used: None,
        };
        facts.java = facts.find_java();
        facts.max_heap = facts.find_max_heap();
        facts.limit = facts.find_limit().filter(|limit| {
            facts.has_flags() || limit.value.1 != LimitReason::Heap || limit.proofs.len() > 1
        });
        facts.pool_used = facts.fullest_pool().or_else(|| facts.pool_of_dump());
        facts
    }

    fn has_flags(&self) -> bool {
        !self.evidence.vm_flags.is_empty() || !self.evidence.command_lines.is_empty()
    }

    /// Fills in the JVM's default direct memory limit if the evidence shows none. A diagnosis may assume it; checks and
    /// alert rules may not.
    pub(crate) fn assuming_default_limit(mut self) -> Self {
        self.limit = self.find_limit();
        self
    }

    /// Returns the last value of the direct buffer pool's used bytes, from the last metrics file that has one. If that file
    /// covers several processes, the highest of their values is used.
    fn fullest_pool(&self) -> Option<Cited<u64>> {
        self.evidence.metrics.iter().rev().find_map(|found| {
            let points = found.value.points.get(&Metric::BufferPoolUsed)?;
            let mut last: BTreeMap<&str, (u64, u64)> = BTreeMap::new();
            for point in points {
                if let Some(bytes) = as_bytes(point.value) {
                    last.insert(&point.target, (bytes, point.line));
                }
            }
            let several = last.len() > 1;
            let (target, (bytes, line)) = last.into_iter().max_by_key(|(_, (bytes, _))| *bytes)?;
            let name = found.value.selectors.get(&Metric::BufferPoolUsed);
            let name = name.map_or("direct pool, used", String::as_str);
            let says = match several {
                true => text!(
                    "{name} = {bytes}, the highest of several processes ({target})",
                    "{name} = {bytes}，多个进程中最满的（{target}）"
                ),
                false => Text::verbatim(format!("{name} = {bytes}")),
            };
            Some(Cited { value: bytes, proofs: vec![self.proof(found.file, line, says)] })
        })
    }

    /// The direct pool's used bytes, from the JVM's own counters in the last heap dump that has them.
    fn pool_of_dump(&self) -> Option<Cited<u64>> {
        self.dumps.iter().rev().find_map(|dump| {
            let pool = dump.account.direct.counted?;
            let says = text!(
                "java.nio.Bits: {bytes} bytes in {count} buffers",
                "java.nio.Bits：{count} 个缓冲区共 {bytes} 字节",
                bytes = exact(pool.used_bytes),
                count = exact(pool.count)
            );
            Some(Cited { value: pool.used_bytes, proofs: vec![dump.proof(says)] })
        })
    }

    /// Cites a line of a file, with secrets redacted.
    pub fn proof(&self, file: usize, line: u64, says: impl Into<Text>) -> Proof {
        let Text { en, zh } = says.into();
        let says = Text { en: redact(&en).into_owned(), zh: redact(&zh).into_owned() };
        Proof { file: self.evidence.path(file).to_path_buf(), line, says }
    }

    /// The last value of a metric as bytes, from the last file that has it.
    pub(crate) fn metric(&self, metric: Metric, label: &str) -> Option<Cited<u64>> {
        self.evidence.metrics.iter().rev().find_map(|found| {
            let (value, line) = found.value.get(metric, label)?.last;
            let bytes = as_bytes(value)?;
            let name = if label.is_empty() { format!("{metric:?}") } else { format!("{metric:?} {label}") };
            Some(Cited {
                value: bytes,
                proofs: vec![self.proof(found.file, line, format!("{name} = {bytes}"))],
            })
        })
    }

    /// The out-of-memory failures of one kind, each with its file index.
    pub fn failures(&self, kind: MemoryKind) -> impl Iterator<Item = (usize, &'e OutOfMemory)> {
        let logs: &'e [Found<BrokerLog>] = &self.evidence.broker_logs;
        logs.iter().flat_map(move |log| {
            let failures = log.value.out_of_memory.iter().filter(move |failure| failure.kind == kind);
            failures.map(move |failure| (log.file, failure))
        })
    }

    pub(crate) fn cite(&self, failures: &[(usize, &OutOfMemory)]) -> Vec<Proof> {
        failures.iter().map(|(file, failure)| self.failure_proof(*file, failure)).collect()
    }

    /// Cites a failure as evidence.
    pub(crate) fn failure_proof(&self, file: usize, failure: &OutOfMemory) -> Proof {
        let repeats = &failure.repeats;
        let says = match repeats.count {
            1 => Text::verbatim(failure.message.as_str()),
            count => {
                text!(
                    "{message} (×{count}, lines {first}-{last})",
                    "{message}（×{count}，第 {first}-{last} 行）",
                    message = failure.message,
                    first = repeats.first_line,
                    last = repeats.last_line
                )
            }
        };
        self.proof(file, repeats.first_line, says)
    }

    /// The evidence that a boolean JVM flag is on, if it is. The output of `VM.flags` outranks the command line.
    pub(crate) fn switched_on(&self, name: &str) -> Option<Proof> {
        let mut known = false;
        for found in &self.evidence.vm_flags {
            if let Some(line) = found.value.is_on(name) {
                return Some(self.proof(found.file, line, format!("-XX:+{name}")));
            }
            known |= found.value.all || found.value.get(name).is_some();
        }
        if known {
            return None;
        }
        for found in &self.evidence.command_lines {
            if let Some((true, line)) = found.value.switch(name) {
                return Some(self.proof(found.file, line, format!("-XX:+{name}")));
            }
        }
        self.evidence.gc_logs.iter().find_map(|found| {
            let wanted = format!("-XX:+{name}");
            let (flag, line) = found.value.flags.iter().find(|(flag, _)| *flag == wanted)?;
            Some(self.proof(found.file, *line, flag.clone()))
        })
    }

    /// The value of the JVM flag `name` as text, unless the flag is missing or its value is empty.
    pub(crate) fn flag_text(&self, name: &str) -> Option<Cited<String>> {
        let flag = self.evidence.vm_flags.iter().find_map(|found| {
            let flag = found.value.get(name).filter(|flag| !flag.value.is_empty())?;
            Some((found.file, flag.line, flag.value.clone()))
        });
        let argument = || {
            let prefix = format!("-XX:{name}=");
            self.evidence.command_lines.iter().find_map(|found| {
                let (value, line) = found.value.last(&prefix)?;
                Some((found.file, line, value.to_owned()))
            })
        };
        let (file, line, value) = flag.or_else(argument)?;
        // Only the first word of the flag's value is cited, because a command's arguments may be secrets.
        let program = value.split(' ').next().unwrap_or_default();
        let proofs = vec![self.proof(file, line, format!("-XX:{name}={program}"))];
        Some(Cited { value, proofs })
    }

    /// The system properties whose names match `fits`, from the JVM's table or its command line, once each.
    pub fn system_properties(&self, fits: impl Fn(&str) -> bool) -> Vec<(String, String, Proof)> {
        let mut found: Vec<(String, String, Proof)> = Vec::new();
        let mut add = |file, name: &str, value: &str, line| {
            if fits(name) && !found.iter().any(|(known, _, _)| known == name) {
                let value: String = value.chars().take(200).collect();
                let proof = self.proof(file, line, format!("{name}={value}"));
                found.push((name.to_owned(), value, proof));
            }
        };
        for properties in &self.evidence.system_properties {
            for (name, (value, line)) in &properties.value.properties {
                add(properties.file, name, value, *line);
            }
        }
        for line in &self.evidence.command_lines {
            let mut arguments: Vec<_> = line.value.system_properties().collect();
            // If the command line sets a system property twice, the last value wins.
            arguments.reverse();
            for (name, value, at) in arguments {
                add(line.file, name, value, at);
            }
        }
        found
    }

    /// `jdk.nio.maxCachedBufferSize` as the JDK reads it: a plain number, everything else is ignored.
    pub fn max_cached_buffer(&self) -> Option<u64> {
        let in_force = self.dumps.iter().rev().find_map(|dump| dump.heap.statics.max_cached_buffer_bytes);
        if let Some(bytes) = in_force {
            return Some(bytes).filter(|bytes| i64::try_from(*bytes).is_ok_and(|bytes| bytes < i64::MAX));
        }
        let found = self.system_properties(|name| name == "jdk.nio.maxCachedBufferSize");
        let (_, value, _) = found.first()?;
        let number: i64 = value.parse().ok()?;
        u64::try_from(number).ok()
    }

    /// The broker's settings from a heap dump, or else from its properties file, or else from its log.
    pub fn settings(&self) -> Option<&'e Found<ServerProperties>> {
        self.evidence
            .server_properties
            .first()
            .filter(|found| self.is_dump(found.file))
            .or_else(|| self.written_settings())
    }

    fn is_dump(&self, file: usize) -> bool {
        self.evidence.files.get(file).is_some_and(|note| note.kinds == [FileKind::HeapDump])
    }

    /// The broker's settings without those from a heap dump, which lists the defaults too.
    pub(crate) fn written_settings(&self) -> Option<&'e Found<ServerProperties>> {
        let from_log = |found: &&Found<ServerProperties>| {
            self.evidence.broker_logs.iter().any(|log| log.file == found.file)
        };
        let mut all = self.evidence.server_properties.iter().filter(|found| !self.is_dump(found.file));
        all.clone().find(|found| !from_log(found)).or(all.next())
    }

    /// Whether the value of a broker setting is only assumed. A figure that is computed from such a value may order the
    /// causes and fixes, but stays out of the headline and the fixes.
    pub(crate) fn assumes(&self, name: &str) -> bool {
        self.settings().is_none_or(|found| {
            let has = |name: &str| found.value.text(name).is_some();
            // A whole file, unlike an excerpt, shows that a setting has its default.
            let is_whole = found.value.has_all_listeners()
                && (self.is_dump(found.file)
                    || ["log.dirs", "process.roles", "zookeeper.connect"].into_iter().any(has));
            !is_whole && !has(name)
        })
    }

    /// Whether a sum over the broker's threads rests on assumed listeners, thread counts or sizes.
    pub(crate) fn assumes_plan(&self) -> bool {
        self.settings().is_some_and(|found| {
            !found.value.has_all_listeners()
                || main_settings(&found.value).iter().any(|name| self.assumes(name))
        })
    }

    /// A numeric broker setting, or its default.
    pub(crate) fn setting(&self, name: &str) -> u64 {
        let number = self
            .settings()
            .map_or_else(|| ServerProperties::default().number(name), |found| found.value.number(name));
        u64::try_from(number.value).unwrap_or(0)
    }

    /// Whether the evidence is about a broker, by its failures or else by its settings.
    pub(crate) fn has_broker(&self) -> bool {
        let mut failures = self.evidence.broker_logs.iter().flat_map(|log| &log.value.out_of_memory);
        failures.clone().any(super::owner::is_broker)
            || (self.settings().is_some() && !failures.any(super::owner::is_client))
    }

    /// Estimates the broker's worst-case direct memory with the given cap on the size of cached buffers. If the evidence
    /// does not show the JVM's direct memory limit, the estimate uses a limit of 0.
    ///
    /// If a request above `message.max.bytes` has failed and the topics' limits are unknown, request handlers are assumed to
    /// write batches of that size.
    pub(crate) fn plan(&self, max_cached_buffer_bytes: Option<u64>) -> Option<JvmPlan> {
        let settings = self.settings().filter(|_| self.has_broker())?;
        let limit = self.limit.as_ref().map_or(0, |limit| limit.value.0);
        let mut plan = jvm_plan(&JvmInputs {
            properties: &settings.value,
            heap_bytes: limit,
            direct_bytes: Some(limit),
            peers: 0,
            max_cached_buffer_bytes,
        });
        let raise = |term: &mut JvmTerm, bytes: u64, source: Text| {
            (term.each_bytes, term.size_from) = (bytes, source);
            term.kept_each_bytes = max_cached_buffer_bytes.map_or(bytes, |cap| cap.min(bytes));
        };
        let handlers = plan.terms.iter_mut().find(|term| term.role == ThreadRole::RequestHandler);
        if let Some((term, bytes)) = handlers.zip(self.unexplained_request()) {
            raise(term, bytes, text!("the failed request", "失败的请求"));
            term.least_request_bytes = Some(self.setting("message.max.bytes"));
        }
        // Whatever the settings say, a thread's transfer is at least the temporary buffer that it failed to get.
        for (_, failure) in self.failures(MemoryKind::Direct) {
            let is_transfer = matches!(Owner::of(failure), Owner::ThreadCache | Owner::Unknown);
            let bytes = failure.requested.filter(|bytes| is_transfer && decode_size(*bytes).is_none());
            let Some((bytes, [name, _])) = bytes.zip(failure.role.settings()) else { continue };
            if plan.terms.iter().all(|term| term.role != failure.role) {
                plan.terms.push(JvmTerm::idle(failure.role.clone(), name, self.setting(name).max(1)));
            }
            let terms = plan.terms.iter_mut().filter(|term| term.role == failure.role);
            if let Some(term) =
                terms.max_by_key(|term| term.each_bytes).filter(|term| term.each_bytes < bytes)
            {
                raise(term, bytes, text!("the failed allocation", "失败的分配"));
            }
        }
        plan.terms.sort_by_key(|term| std::cmp::Reverse(term.peak_bytes()));
        Some(plan)
    }

    /// The size of the largest request for which a network thread failed to allocate direct memory. Sizes that are really
    /// another protocol's first bytes are ignored.
    pub(crate) fn largest_request(&self) -> Option<u64> {
        let failures =
            self.failures(MemoryKind::Direct).filter(|(_, failure)| failure.role == ThreadRole::Network);
        failures
            .filter_map(|(_, failure)| failure.requested)
            .filter(|size| decode_size(*size).is_none())
            .max()
    }

    /// That size, if it exceeds `message.max.bytes` and the topics' own limits are unknown. A topic may then admit such a batch.
    pub(crate) fn unexplained_request(&self) -> Option<u64> {
        let has_topics = self.settings().is_some_and(|found| found.value.largest_topic().is_some());
        self.largest_request().filter(|bytes| !has_topics && *bytes > self.setting("message.max.bytes"))
    }

    /// The maximum heap size as a percentage of the machine's or container's memory, if a flag such as `MaxRAMPercentage`
    /// sets it. `-Xmx` overrides such a flag.
    pub(crate) fn heap_percentage(&self) -> Option<Cited<f64>> {
        let number = |name: &str| {
            let Cited { value, proofs } = self.flag_text(name)?;
            let value: f64 = value.trim_end_matches(['.', '%']).parse().ok()?;
            (value > 0.0 && value <= 100.0).then_some(Cited { value, proofs })
        };
        let fraction = || number("MaxRAMFraction").map(|found| Cited { value: 100.0 / found.value, ..found });
        let is_overridden = self.evidence.command_lines.iter().any(|found| found.value.max_heap().is_some());
        // `VM.flags -all` lists `MaxRAMPercentage` even if that flag did not size the heap, so check it against the real
        // heap size.
        let agrees = |percent: &Cited<f64>| match self.max_heap.as_ref().zip(self.memory_at_most()) {
            Some((heap, memory)) => {
                (heap.value as f64 * 100.0 / memory.value as f64 - percent.value).abs() < 2.0
            }
            None => self.evidence.vm_flags.iter().all(|found| !found.value.all),
        };
        number("MaxRAMPercentage").or_else(fraction).filter(|percent| !is_overridden && agrees(percent))
    }

    /// Cites a setting as evidence.
    pub(crate) fn setting_proof(&self, settings: &Found<ServerProperties>, name: &str) -> Proof {
        let number = settings.value.number(name);
        let value = number.value;
        let says = match number.is_default {
            true => text!("{name}={value} (default)", "{name}={value}（默认值）"),
            false => Text::verbatim(format!("{name}={value}")),
        };
        // Broker settings merged from several files have line numbers only for the main file, so search the other files too.
        let mut sources = [settings]
            .into_iter()
            .chain(&self.evidence.server_properties)
            .filter(|found| !number.is_default && found.value.number(name).value == value);
        let (file, line) = sources
            .find_map(|found| Some((found.file, found.value.line(name)?)))
            .unwrap_or((settings.file, 0));
        self.proof(file, line, says)
    }

    /// The class histogram row with the most instances of a class, with its file index and the full class name. `class` has
    /// no package, because Kafka's classes move between packages.
    pub(crate) fn most_instances(&self, class: &str) -> Option<(usize, &'e ClassRow, &'e str)> {
        let end = format!(".{class}");
        let rows = self.evidence.class_histograms.iter().flat_map(|found| {
            let rows = found.value.classes.iter().filter(|(name, _)| name.ends_with(&end));
            rows.map(|(name, row)| (found.file, row, name.as_str()))
        });
        rows.max_by_key(|(_, row, _)| row.instances)
    }

    /// The JDK version if it is 24 or later, where temporary buffers count against neither the direct pool nor its limit.
    pub(crate) fn java_that_counts_no_temporary(&self) -> Option<&Cited<u32>> {
        self.java.as_ref().filter(|java| java.value >= 24)
    }

    /// The JVM's account of its native memory, if tracking is on.
    pub fn native_memory(&self) -> Option<&'e Found<NativeMemory>> {
        self.evidence.native_memory.iter().rev().find(|found| found.value.total.is_some())
    }

    /// Returns the kernel statistic that `figure` selects, from the last evidence file that has it. `name` labels the
    /// statistic where the report cites it.
    pub fn kernel(
        &self,
        name: impl Into<Text>,
        figure: impl Fn(&Kernel) -> Option<(u64, u64)>,
    ) -> Option<Cited<u64>> {
        let name = name.into();
        self.evidence.kernel.iter().rev().find_map(|found| {
            let (value, line) = figure(&found.value)?;
            let says = text!("{name} = {bytes}", "{name} = {bytes}", bytes = exact(value); name);
            let proofs = vec![self.proof(found.file, line, says)];
            Some(Cited { value, proofs })
        })
    }

    /// Returns the most memory that the process can have: the smallest limit of its cgroups, or else the memory available to
    /// the JVM according to its GC log, or else the machine's memory.
    pub(crate) fn memory_at_most(&self) -> Option<Cited<u64>> {
        let group = self.kernel(text!("cgroup memory limit", "控制组（cgroup）的上限"), |kernel| {
            kernel.group_limit
        });
        let machine = self.kernel(text!("physical memory", "机器的内存"), |kernel| kernel.machine);
        let seen = self.evidence.gc_logs.iter().find_map(|log| {
            let (bytes, line) = log.value.memory?;
            let says = text!(
                "memory available to the JVM: {bytes} bytes",
                "JVM 看到的内存：{bytes} 字节",
                bytes = exact(bytes)
            );
            Some(Cited { value: bytes, proofs: vec![self.proof(log.file, line, says)] })
        });
        [group, seen, machine].into_iter().flatten().min_by_key(|limit| limit.value)
    }

    fn find_java(&self) -> Option<Cited<u32>> {
        let evidence = self.evidence;
        let mut texts: Vec<(usize, u64, &str)> = Vec::new();
        for found in &evidence.system_properties {
            texts.extend(found.value.get("java.version").map(|(version, line)| (found.file, line, version)));
        }
        for found in &evidence.versions {
            let version = found.value.java_version.as_ref();
            texts.extend(version.map(|(version, line)| (found.file, *line, version.as_str())));
        }
        for found in &evidence.thread_prints {
            texts.extend(found.value.java_version().map(|(version, line)| (found.file, line, version)));
        }
        let gc_logs = evidence.gc_logs.iter().map(|found| (found.file, &found.value.java_version));
        let histograms =
            evidence.class_histograms.iter().map(|found| (found.file, &found.value.java_version));
        let metrics = evidence.metrics.iter().map(|found| (found.file, &found.value.java_version));
        for (file, version) in gc_logs.chain(histograms).chain(metrics) {
            texts.extend(version.as_ref().map(|(version, line)| (file, *line, version.as_str())));
        }
        texts.into_iter().find_map(|(file, line, text)| {
            Some(Cited { value: major(text)?, proofs: vec![self.proof(file, line, format!("Java {text}"))] })
        })
    }

    fn find_max_heap(&self) -> Option<Cited<u64>> {
        let cited = |file, (value, line): (u64, u64), name: &str| Cited {
            value,
            proofs: vec![self.proof(file, line, format!("{name}={value}"))],
        };
        let evidence = self.evidence;
        let flag = evidence
            .vm_flags
            .iter()
            .find_map(|found| Some(cited(found.file, found.value.number("MaxHeapSize")?, "MaxHeapSize")));
        let argument = || {
            evidence
                .command_lines
                .iter()
                .find_map(|found| Some(cited(found.file, found.value.max_heap()?, "-Xmx")))
        };
        let log = || {
            evidence
                .gc_logs
                .iter()
                .find_map(|found| Some(cited(found.file, found.value.max_heap?, "maximum heap")))
        };
        let info = || {
            evidence
                .heap_infos
                .iter()
                .find_map(|found| Some(cited(found.file, found.value.max?, "maximum heap")))
        };
        let share = || {
            let (Cited { value: percent, proofs }, memory) =
                (self.heap_percentage()?, self.memory_at_most()?);
            Some(Cited { value: as_bytes(memory.value as f64 * percent / 100.0)?, proofs })
        };
        flag.or_else(argument)
            .or_else(log)
            .or_else(info)
            .or_else(|| self.metric(Metric::HeapMax, ""))
            .or_else(share)
    }

    fn find_limit(&self) -> Option<Cited<(u64, LimitReason)>> {
        let evidence = self.evidence;
        let flag = evidence
            .vm_flags
            .iter()
            .find_map(|found| {
                let (bytes, line) =
                    found.value.number("MaxDirectMemorySize").filter(|(bytes, _)| *bytes > 0)?;
                Some((bytes, self.proof(found.file, line, format!("MaxDirectMemorySize={bytes}"))))
            })
            .or_else(|| {
                evidence.command_lines.iter().find_map(|found| {
                    let (text, line) = found.value.last("-XX:MaxDirectMemorySize=")?;
                    let bytes = crate::evidence::jvm_size(text).filter(|bytes| *bytes > 0)?;
                    Some((bytes, self.proof(found.file, line, format!("-XX:MaxDirectMemorySize={text}"))))
                })
            });
        // The last failure is the most likely to be from the JVM's current run.
        let failures = self.failures(MemoryKind::Direct).filter(|(_, failure)| failure.limit.is_some());
        let message = failures
            .max_by_key(|(_, failure)| failure.repeats.latest_ms)
            .and_then(|(file, failure)| Some((failure.limit?, self.failure_proof(file, failure))));
        // The direct memory limit stored in a heap dump is as reliable as the one in an error message.
        let field = || {
            let (dump, limit) =
                self.dumps.iter().rev().find_map(|dump| Some((dump, dump.account.limit_bytes?)))?;
            Some((
                limit,
                dump.proof(text!(
                    "java.nio.Bits.MAX_MEMORY = {limit} bytes",
                    "java.nio.Bits.MAX_MEMORY = {limit} 字节",
                    limit = exact(limit)
                )),
            ))
        };
        match (flag, message.or_else(field)) {
            (Some((bytes, flag)), Some((limit, message))) if bytes == limit => {
                Some(Cited { value: (limit, LimitReason::Flag), proofs: vec![flag, message] })
            }
            // The limit in a failure's message outranks flags, which may be from another run.
            (_, Some((limit, message))) => match &self.max_heap {
                Some(heap) if heap.value == limit => {
                    let proofs = heap.proofs.iter().cloned().chain([message]).collect();
                    Some(Cited { value: (limit, LimitReason::Heap), proofs })
                }
                _ => Some(Cited { value: (limit, LimitReason::Message), proofs: vec![message] }),
            },
            (Some((bytes, flag)), None) => {
                Some(Cited { value: (bytes, LimitReason::Flag), proofs: vec![flag] })
            }
            (None, None) => {
                let heap = self.max_heap.as_ref()?;
                // If the direct buffer pool is larger than the heap, a JVM flag must have raised the direct memory limit.
                if self
                    .fullest_pool()
                    .is_some_and(|pool| pool.value > heap.value.saturating_add(heap.value / 100))
                {
                    return None;
                }
                Some(Cited { value: (heap.value, LimitReason::Heap), proofs: heap.proofs.clone() })
            }
        }
    }
}

/// Extracts the major Java version: `17.0.15+6` is 17, `1.8.0_292` is 8, and `25.292-b10` (the JVM of JDK 8) is 8.
fn major(version: &str) -> Option<u32> {
    let version = version.strip_prefix("1.").unwrap_or(version);
    let digits = version.find(|c: char| !c.is_ascii_digit()).unwrap_or(version.len());
    let number: u32 = version.get(..digits)?.parse().ok()?;
    let is_hotspot_8 = number == 25 && version.contains("-b") && !version.contains('+');
    Some(if is_hotspot_8 { 8 } else { number })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limit(texts: &[&str]) -> Option<(u64, LimitReason)> {
        let evidence = crate::findings::tests::bundle(texts).evidence;
        Facts::of(&evidence, &[]).limit.map(|limit| limit.value)
    }

    #[test]
    fn the_limit_is_the_flag_else_the_heap_and_a_message_knows_best() {
        let heap = "-XX:MaxHeapSize=1024 -XX:+UseG1GC\n";
        let both = "-XX:MaxDirectMemorySize=512 -XX:MaxHeapSize=1024\n";
        let zero = "[Global flags]\nuint64_t MaxDirectMemorySize = 0 {product} {default}\nsize_t MaxHeapSize = 1024 {product} {default}\n";
        let message = |limit: u64| {
            format!(
                "java.lang.OutOfMemoryError: Cannot reserve 9 bytes of direct buffer memory (allocated: 1, limit: {limit})\n"
            )
        };
        assert_eq!(limit(&[heap]), Some((1024, LimitReason::Heap)));
        assert_eq!(limit(&[zero]), Some((1024, LimitReason::Heap)));
        assert_eq!(limit(&[both]), Some((512, LimitReason::Flag)));
        assert_eq!(
            limit(&["VM Arguments:\njvm_args: -Xmx1k -XX:MaxDirectMemorySize=2k\n"]),
            Some((2048, LimitReason::Flag))
        );
        assert_eq!(limit(&[both, &message(512)]), Some((512, LimitReason::Flag)));
        assert_eq!(limit(&[heap, &message(1024)]), Some((1024, LimitReason::Heap)));
        assert_eq!(limit(&[both, &message(77)]), Some((77, LimitReason::Message)));
        assert_eq!(limit(&["jvm_buffer_pool_used_bytes{pool=\"direct\"} 1\n"]), None);
        // If the logs cover two runs of the JVM, the later run's limit applies, in whichever order the logs are given.
        let dated =
            |day: u32, limit: u64| format!("[2026-11-{day:02} 10:00:00,000] ERROR x (y)\n{}", message(limit));
        assert_eq!(limit(&[&dated(30, 88), &dated(29, 77)]), Some((88, LimitReason::Message)));
        assert_eq!(limit(&[&dated(29, 77), &dated(30, 88)]), Some((88, LimitReason::Message)));
    }

    #[test]
    fn the_fullest_of_several_processes_is_the_pool() {
        let used = |text: &str| {
            let evidence = crate::findings::tests::bundle(&[text]).evidence;
            let pool = Facts::of(&evidence, &[]).pool_used?;
            Some((pool.value, pool.proofs.first()?.line, pool.proofs.first()?.says.en.clone()))
        };
        let text = "jvm_buffer_pool_used_bytes{pool=\"direct\",instance=\"a\"} 900\n\
                    jvm_buffer_pool_used_bytes{pool=\"direct\",instance=\"a\"} 800\n\
                    jvm_buffer_pool_used_bytes{pool=\"direct\",instance=\"b\"} 5\n\
                    jvm_buffer_pool_used_bytes{pool=\"direct\",instance=\"a\"} NaN\n";
        let (value, line, says) = used(text).unwrap();
        assert_eq!((value, line), (800, 2));
        assert!(says.contains("the highest of several") && says.contains("instance=\"a\""), "{says}");
        let one = used("java_nio_direct_memoryused 7\njava_nio_direct_memoryused -1\n").unwrap();
        assert_eq!(one, (7, 1, "java_nio_direct_memoryused = 7".to_owned()));
    }

    #[test]
    fn versions_of_the_jdk_are_read_in_every_form() {
        assert_eq!(major("17.0.15+6-Debian-1deb12u1"), Some(17));
        assert_eq!(major("1.8.0_292"), Some(8));
        assert_eq!(major("25.292-b10"), Some(8));
        assert_eq!(major("25.0.3+9-LTS"), Some(25));
        assert_eq!(major("x"), None);
    }

    #[test]
    fn the_cap_of_cached_buffers_is_read_as_the_jdk_reads_it() {
        for (text, cap) in
            [("1048576", Some(1 << 20)), ("1m", None), ("-1", None), ("0", Some(0)), ("0x10", None)]
        {
            let text = format!("java.version=17\njdk.nio.maxCachedBufferSize={text}\n");
            let evidence = crate::findings::tests::bundle(&[&text]).evidence;
            assert_eq!(Facts::of(&evidence, &[]).max_cached_buffer(), cap, "{text}");
        }
    }
}

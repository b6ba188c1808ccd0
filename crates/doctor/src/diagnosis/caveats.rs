//! What limits a verdict: assumed defaults, conflicting values, ignored proposals, unread files and missing evidence.

use crate::evidence::{Bundle, FileKind, jvm_size};
use crate::findings::{Finding, Severity};
use crate::fixes::{CACHE_CAP, HEAP};
use crate::format::human;
use crate::jvm_plan::{assumptions, invalid_settings, main_settings};
use crate::language::{Text, text};
use crate::model::{Facts, LimitReason, Model};

#[derive(Debug)]
pub(super) struct Caveats {
    assumed: Vec<Text>,
    /// The one assumption that the short report shows too.
    pub(super) changed: Option<Text>,
    conflicts: Vec<Text>,
    proposed: Vec<Text>,
    /// Where the settings that decide a broker's direct memory are set.
    origins: Vec<Text>,
    pub(super) unread: Vec<Text>,
    /// Commands that collect the missing evidence.
    pub(super) collect: Vec<Text>,
}

impl Caveats {
    pub(super) fn of(bundle: &Bundle, model: &Model<'_>, findings: &[Finding]) -> Self {
        let (evidence, facts) = (&bundle.evidence, model.facts);
        let unread = evidence.files.iter().enumerate().filter(|(index, file)| {
            let mut settings = evidence.server_properties.iter().filter(|found| found.file == *index);
            // Remarks on settings, such as a duplicate, do not mean that anything was lost.
            let lost_lines = !file.problems.is_empty() && file.kinds != [FileKind::ServerProperties];
            bundle.truncated.contains(index)
                || lost_lines
                || file.kinds.is_empty()
                || settings.any(|found| !invalid_settings(&found.value).is_empty())
        });
        let changed = bundle.details.describes_change.then(|| {
            text!(
                "the text describes a change, so the values here may no longer be in force",
                "文中描述了一次变更，此处的取值可能已不再生效"
            )
        });
        Self {
            assumed: changed.iter().cloned().chain(assumed(model, findings)).collect(),
            changed,
            conflicts: match bundle.details.describes_change {
                true => Vec::new(),
                false => bundle.details.conflicts.iter().cloned().chain(jvm_conflicts(facts)).collect(),
            },
            proposed: bundle
                .details
                .proposed
                .iter()
                .map(|found| {
                    text!(
                        "{setting} (line {line})",
                        "{setting}（第 {line} 行）",
                        setting = found.value,
                        line = found.line
                    )
                })
                .collect(),
            unread: unread.map(|(_, file)| file.path.display().to_string().into()).collect(),
            origins: origins(model),
            collect: collect(facts, findings),
        }
    }

    /// Returns the lists of caveats about a diagnosis, each with its JSON key and its label in the report.
    pub(super) fn lists(&self) -> [(&'static str, Text, &[Text]); 6] {
        [
            ("assumed", text!("assumed", "假定"), &self.assumed),
            ("origins", text!("set in", "设置于"), &self.origins),
            ("conflicts", text!("conflict", "冲突"), &self.conflicts),
            ("proposed", text!("proposed", "仅为建议"), &self.proposed),
            ("unread", text!("unread", "未读全"), &self.unread),
            ("collect", text!("collect", "待采集"), &self.collect),
        ]
    }
}

fn assumed(model: &Model<'_>, findings: &[Finding]) -> Vec<Text> {
    let Model { facts, details, .. } = *model;
    let evidence = facts.evidence;
    let has = |id: &str| findings.iter().any(|finding| finding.id == id);
    let mut assumed = Vec::new();
    let has_command_line = evidence.command_lines.iter().any(|found| found.value.java_command.is_some());
    let has_flags = has_command_line
        || evidence.vm_flags.iter().any(|found| found.process_id.is_some() || found.value.all);
    if !has_flags
        && !details.describes_change
        && !details.unset.contains_key("MaxDirectMemorySize")
        && facts
            .limit
            .as_ref()
            .is_some_and(|limit| limit.value.1 == LimitReason::Heap && limit.proofs.len() == 1)
    {
        assumed.push(text!(
            "-XX:MaxDirectMemorySize is not set, so the limit equals the heap",
            "未设置 -XX:MaxDirectMemorySize，上限等于堆大小"
        ));
    }
    let footprint =
        model.footprint.iter().filter(|_| has("container-limit") || model.unexplained().is_some());
    assumed.extend(footprint.flat_map(|footprint| footprint.stand_ins.clone()));
    let recommends = |setting| {
        findings.iter().flat_map(|finding| &finding.remedies).any(|fix| fix.value(setting).is_some())
    };
    if recommends(HEAP) && model.heap_used.is_none() {
        assumed.push(text!("the live objects fit in the lower heap", "存活对象放得进建议的堆"));
    }
    let knows_cap = has_command_line
        || details.unset.contains_key("maxCachedBufferSize")
        || !evidence.system_properties.is_empty()
        || !facts.dumps.is_empty()
        || facts.max_cached_buffer().is_some()
        || has("cached-buffer-setting-ignored");
    if recommends(CACHE_CAP) && !knows_cap && !details.describes_change {
        assumed.push(text!("jdk.nio.maxCachedBufferSize is not set", "未设置 jdk.nio.maxCachedBufferSize"));
    }
    assumed.extend(facts.unexplained_request().map(|bytes| {
        text!(
            "a topic's max.message.bytes admits batches of {size}",
            "某个主题的 max.message.bytes 允许 {size} 的批次",
            size = human(bytes)
        )
    }));
    match facts.settings() {
        _ if !facts.has_broker() => {}
        Some(settings) => assumed.extend(assumptions(&settings.value)),
        None if has("heap-exhausted") || has("cleaner-map") => assumed
            .push(text!("Kafka's defaults for all broker settings", "Broker 的所有配置均为 Kafka 默认值")),
        None => {}
    }
    assumed
}

/// Says where the running broker has each of its main settings from, if the evidence has its live configuration. A change of
/// the file has no effect on a dynamic config.
fn origins(model: &Model<'_>) -> Vec<Text> {
    let Some(settings) = model.facts.settings() else { return Vec::new() };
    let of_broker = main_settings(&settings.value).into_iter().filter_map(|name| {
        let (value, origin) = model.details.origins.get(name)?;
        let place = model.dynamic_config(name).unwrap_or_else(|| match origin.as_str() {
            "STATIC_BROKER_CONFIG" => text!("the properties file", "配置文件"),
            _ => text!("Kafka's default", "Kafka 的默认值"),
        });
        Some(text!("{name}={value}: {place}", "{name}={value}：{place}"; place))
    });
    let topic =
        settings.value.largest_topic().filter(|(bytes, _)| *bytes > model.facts.setting("message.max.bytes"));
    let topic = topic.map(|(bytes, topic)| {
        text!(
            "max.message.bytes={bytes}: the topic \"{topic}\"",
            "max.message.bytes={bytes}：主题 \"{topic}\""
        )
    });
    of_broker.chain(topic).collect()
}

/// Describes the sizes in the JVM's options that conflict with the values that the diagnosis used.
fn jvm_conflicts(facts: &Facts<'_>) -> Vec<Text> {
    let evidence = facts.evidence;
    let cap = "-Djdk.nio.maxCachedBufferSize=";
    let mut conflicts = Vec::new();
    for (prefixes, used) in [
        (&["-Xmx", "-XX:MaxHeapSize="][..], facts.max_heap.as_ref().map(|heap| heap.value)),
        (&["-XX:MaxDirectMemorySize="], facts.limit.as_ref().map(|limit| limit.value.0)),
        (&[cap], facts.max_cached_buffer()),
    ] {
        let Some(used) = used else { continue };
        let mut others = std::collections::BTreeMap::new();
        for prefix in prefixes {
            for found in &evidence.vm_flags {
                let flag = found.value.number(prefix.trim_start_matches("-XX:").trim_end_matches('='));
                others.extend(flag.map(|(bytes, line)| (bytes, (found.file, line))));
            }
            for found in &evidence.command_lines {
                others.extend(found.value.arguments.iter().filter_map(|(option, line)| {
                    Some((jvm_size(option.strip_prefix(prefix)?)?, (found.file, *line)))
                }));
            }
        }
        // Differences up to 1 % are no conflict, because the JVM rounds the heap size up to its alignment.
        for (other, (file, line)) in
            others.into_iter().filter(|(other, _)| *other > 0 && other.abs_diff(used) > used / 100)
        {
            let (name, other, used, path) =
                (prefixes[0].trim_end_matches('='), human(other), human(used), evidence.path(file).display());
            conflicts.push(text!(
                "{name} is {other} in {path}:{line} and {used} elsewhere; {used} was used",
                "{name} 在 {path}:{line} 为 {other}，别处为 {used}；采用 {used}"
            ));
        }
    }
    conflicts
}

fn collect(facts: &Facts<'_>, findings: &[Finding]) -> Vec<Text> {
    let capture = text!(
        "weir doctor capture --pid PID -o evidence (flags, settings and a heap dump)",
        "weir doctor capture --pid PID -o evidence（参数、配置和堆转储）"
    );
    let evidence = facts.evidence;
    let failure =
        findings.first().filter(|finding| finding.severity != Severity::Note).map(|finding| finding.id);
    let command = match failure {
        Some("heap-exhausted") => facts.dumps.is_empty().then(|| {
            text!(
                "jcmd PID GC.heap_dump FILE (while the heap is full)",
                "jcmd PID GC.heap_dump FILE（在堆占满时）"
            )
        }),
        Some("map-count") => evidence
            .kernel
            .iter()
            .all(|found| found.value.maps.is_none())
            .then(|| "sysctl vm.max_map_count; wc -l /proc/PID/maps".into()),
        Some("no-more-threads") => {
            evidence.thread_prints.is_empty().then(|| "jcmd PID Thread.print; cat /proc/PID/limits".into())
        }
        Some("cleaner-map" | "foreign-protocol" | "heap-not-reserved" | "metaspace-exhausted") => None,
        Some(_) if facts.unexplained_request().is_some() => Some(text!(
            "weir doctor capture --pid PID -o evidence --bootstrap-server HOST:PORT (also the topics' max.message.bytes)",
            "weir doctor capture --pid PID -o evidence --bootstrap-server HOST:PORT（包括各主题的 max.message.bytes）"
        )),
        Some(_) => facts.dumps.is_empty().then_some(capture),
        None if facts.pool_used.is_none() => Some(capture),
        None => facts.limit.is_none().then(|| {
            text!("jcmd PID VM.flags (the direct memory limit)", "jcmd PID VM.flags（直接内存上限）")
        }),
    };
    command.into_iter().collect()
}

//! `weir plan --jvm`: the worst-case direct memory of a JVM broker with its `server.properties`, term by term.

use std::path::Path;
use std::process::ExitCode;

use clap::Args;
use weir_doctor::evidence::{Bundle, Problem};
use weir_doctor::format::exact;
use weir_doctor::jvm_plan::{JvmInputs, WhatIf, assumptions, invalid_settings, json, jvm_plan, plan_text};
use weir_doctor::model::{Facts, LimitReason, agent};

use super::doctor::{Lang, layout};
use super::print;
use crate::properties::PropertyArguments;

/// Arguments of `weir plan --jvm`.
#[derive(Debug, Args)]
pub(crate) struct JvmArguments {
    /// Compute the worst-case direct memory of a JVM broker with these properties
    #[arg(long)]
    pub(crate) jvm: bool,
    /// The JVM's -Xmx, such as 16g [default: the -Xmx in the file, else 1g]
    #[arg(long, requires = "jvm", value_name = "SIZE", value_parser = limit)]
    heap: Option<u64>,
    /// The JVM's -XX:MaxDirectMemorySize [default: the one in the file, else the value of --heap]
    #[arg(long, requires = "jvm", value_name = "SIZE", value_parser = limit)]
    direct: Option<u64>,
    /// The I/O window of weir-agent.jar, such as 256KiB [default: the one in a capture, else none]
    #[arg(long, requires = "jvm", value_name = "SIZE", value_parser = window)]
    window: Option<u64>,
    /// Number of brokers that this broker replicates from
    #[arg(long, requires = "jvm", default_value_t = 0, value_name = "N")]
    peers: u32,
    /// Language of the --jvm output
    #[arg(long, requires = "jvm", default_value = "en")]
    lang: Lang,
}

/// The smallest accepted size. A smaller value is a forgotten unit, because no JVM starts with such a heap.
const LEAST_BYTES: u64 = 1 << 20;

/// A size as the JVM's options take it: `1g`, `512m`, `1073741824`; also `1GiB`.
pub(crate) fn size(text: &str) -> Result<u64, String> {
    let unitless = text.strip_suffix("iB").unwrap_or(text);
    weir_doctor::evidence::jvm_size(unitless).ok_or_else(|| {
        format!("{text} is not a valid size; use the JVM's syntax, such as 1g, 512m or 1073741824")
    })
}

/// A size that a JVM can have as its heap or as the limit of its direct memory.
pub(crate) fn limit(text: &str) -> Result<u64, String> {
    let bytes = size(text)?;
    if bytes < LEAST_BYTES {
        let unit = if text == bytes.to_string() {
            format!("; a number without a unit means bytes: did you mean {text}g?")
        } else {
            String::new()
        };
        return Err(format!(
            "{text} is {} bytes, below the minimum of {} for a JVM{unit}",
            exact(bytes),
            exact(LEAST_BYTES)
        ));
    }
    Ok(bytes)
}

fn window(text: &str) -> Result<u64, String> {
    Some(size(text)?)
        .filter(|bytes| agent::WINDOW_BYTES.contains(bytes))
        .ok_or_else(|| format!("the agent accepts no window of {text}; use 64KiB to 64MiB"))
}

/// The exit code for a plan that exceeds its limit. It is the same as for a failed check of `weir doctor
/// --verify`.
const DOES_NOT_FIT: u8 = 3;

/// Kafka's scripts start a broker with this heap.
const DEFAULT_HEAP_BYTES: u64 = 1 << 30;

/// The settings in a file, read as `weir doctor` reads it.
#[derive(Default)]
struct FileSettings {
    settings: WhatIf,
    heap_bytes: Option<u64>,
    direct_bytes: Option<u64>,
    window_bytes: Option<u64>,
    problems: Vec<Problem>,
    /// The name of the input file if it was not read to its end.
    truncated: Option<String>,
}

fn read(path: &Path) -> Result<FileSettings, String> {
    let bundle = Bundle::collect(&[path.to_path_buf()]).map_err(|error| error.to_string())?;
    let evidence = bundle.evidence();
    if let Some(error) = bundle.errors().first() {
        return Err(error.clone());
    }
    let facts = Facts::of(evidence, &[]);
    let Some(found) = facts.settings() else {
        let kinds = evidence.files.iter().flat_map(|file| &file.kinds).map(|kind| kind.name());
        let kinds: Vec<_> = kinds.collect();
        return Err(match kinds.as_slice() {
            [] => format!("{} contains no Kafka broker settings", path.display()),
            kinds => {
                format!("{} contains no Kafka broker settings: it is a {}", path.display(), kinds.join(", "))
            }
        });
    };
    let problems = evidence.files.get(found.file).into_iter().flat_map(|file| file.problems.clone());
    let remarks = bundle.remarks_on_settings().into_iter().map(|text| Problem { line: 0, text });
    let limit = facts.limit.as_ref().map(|limit| limit.value);
    Ok(FileSettings {
        settings: WhatIf {
            properties: found.value.clone(),
            max_cached_buffer_bytes: facts.max_cached_buffer(),
        },
        heap_bytes: facts.max_heap.as_ref().map(|heap| heap.value),
        direct_bytes: limit.filter(|(_, reason)| *reason != LimitReason::Heap).map(|(bytes, _)| bytes),
        window_bytes: agent::window(&facts).map(|window| window.value),
        problems: problems.chain(remarks).collect(),
        truncated: (!bundle.is_complete()).then(|| format!("all of {}", path.display())),
    })
}

/// Prints the plan; the exit code says whether it fits.
pub(crate) fn run(
    arguments: &JvmArguments,
    properties: &PropertyArguments,
    as_json: bool,
) -> Result<ExitCode, String> {
    let FileSettings {
        settings: mut what_if,
        heap_bytes,
        direct_bytes,
        window_bytes,
        mut problems,
        truncated,
    } = properties.file().map(read).transpose()?.unwrap_or_default();
    for setting in properties.overrides() {
        what_if.set(setting).map_err(|error| format!("--override {setting}: {error}"))?;
    }
    let peers = u64::from(arguments.peers);
    let plan = jvm_plan(&JvmInputs {
        properties: &what_if.properties,
        heap_bytes: arguments.heap.or(heap_bytes).unwrap_or(DEFAULT_HEAP_BYTES),
        direct_bytes: arguments.direct.or(direct_bytes),
        peers,
        max_cached_buffer_bytes: what_if.max_cached_buffer_bytes,
    });
    let window_bytes = arguments.window.or(window_bytes);
    let plan = agent::windowed(plan, window_bytes);
    let language = arguments.lang.language();
    let unreadable: Vec<_> = invalid_settings(&what_if.properties).into_iter().chain(truncated).collect();
    if plan.excess_bytes() == 0 && !unreadable.is_empty() {
        return Err(format!(
            "cannot compute the plan: cannot read {}; correct the input or use --override",
            unreadable.join(", ")
        ));
    }
    let assumed = assumptions(&what_if.properties);
    if as_json {
        let report = json(&plan, window_bytes, &problems, &assumed, language);
        print(&format!("{report:#}\n"))?;
    } else {
        problems.extend(window_bytes.map(|_| Problem { line: 0, text: agent::heap_caution() }));
        print(&plan_text(
            &plan,
            window_bytes,
            &problems,
            &assumed,
            peers,
            properties.file().is_some(),
            layout(true, language),
        ))?;
    }
    Ok(if plan.excess_bytes() == 0 { ExitCode::SUCCESS } else { ExitCode::from(DOES_NOT_FIT) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_written_as_for_the_jvm() {
        assert_eq!(limit("1g"), Ok(1 << 30));
        assert_eq!(limit("2GiB"), Ok(2 << 30));
        assert_eq!(limit("1048576"), Ok(1 << 20));
        assert_eq!(size("0"), Ok(0));
        for text in ["", "0", "1gb", "x", "-1", "1.5g"] {
            assert!(limit(text).is_err(), "{text}");
        }
        // A JVM also reads a size without a unit, such as `-Xmx16`, as bytes.
        assert_eq!(
            limit("16").unwrap_err(),
            "16 is 16 bytes, below the minimum of 1,048,576 for a JVM; a number without a unit means bytes: did you mean 16g?"
        );
        assert!(limit("512k").unwrap_err().starts_with("512k is 524,288 bytes"));
    }
}

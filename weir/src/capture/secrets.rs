//! Copies settings and command lines with only the values that are known to be harmless.

use std::path::Path;

use weir_doctor::secrets::{REDACTED, is_harmless, thread_name};
use weir_doctor::terminal::plain;
use weir_metadata::properties::PropertySet;

/// A copy of a properties file without comments and possible secrets.
///
/// # Errors
/// The text is not a valid properties file.
pub(super) fn settings(text: &str, path: &Path) -> Result<String, String> {
    let path = plain(&path.to_string_lossy());
    Ok(format!("# copy of {path} by weir doctor capture, without possible secrets\n{}", properties(text)?))
}

/// The output of a `jcmd` command without possible secrets.
///
/// # Errors
/// The system properties cannot be parsed.
pub(super) fn jvm(command: &str, text: &str) -> Result<String, String> {
    let (process, rest) = text.split_once('\n').unwrap_or(("", text));
    let lines =
        |clean: fn(&str) -> Option<String>| rest.lines().filter_map(clean).map(|line| line + "\n").collect();
    let cleaned: String = match command {
        "VM.system_properties" => properties(rest)?,
        "VM.command_line" => lines(command_line),
        "VM.flags" => lines(flags),
        "Thread.print" => threads(rest),
        _ => return Ok(text.to_owned()),
    };
    Ok(format!("{process}\n{cleaned}"))
}

/// In `jcmd` output, a line without a known label continues a multi-line JVM argument, and is dropped.
fn command_line(line: &str) -> Option<String> {
    match line.split_once(':')? {
        (label @ ("jvm_args" | "java_command"), words) => Some(format!("{label}: {}", arguments(words))),
        ("VM Arguments" | "Launcher Type" | "java_class_path (initial)", _) => Some(line.to_owned()),
        _ => None,
    }
}

/// String-valued JVM flags such as `OnOutOfMemoryError` hold whole commands, which may contain secrets.
fn flags(line: &str) -> Option<String> {
    if line.starts_with("-XX:") {
        return Some(arguments(line).replace(REDACTED, "<hidden>"));
    }
    match line.split_whitespace().next()? {
        "ccstr" | "ccstrlist" => {
            let (name, value) = line.split_once('=')?;
            Some(if value.trim_start().starts_with("{") && !value.contains('"') {
                line.to_owned()
            } else {
                format!("{name}= <hidden> {{product}}")
            })
        }
        "[Global" | "bool" | "int" | "uint" | "intx" | "uintx" | "uint64_t" | "size_t" | "double" => {
            Some(line.to_owned())
        }
        _ => None,
    }
}

/// A thread dump with only the known parts of the threads' names, which are all that it has in quotes. A name may contain
/// quotes and line breaks.
fn threads(mut text: &str) -> String {
    /// What HotSpot prints after a name: in a thread's header, and in the report of a deadlock.
    const AFTER_NAME: [&str; 10] = [
        " #",
        " os_prio=",
        " prio=",
        " daemon prio=",
        ":\n  waiting ",
        ":\n\t",
        "\n\"",
        "\n\n\"",
        "\n\nJava stack ",
        "\nJava stack ",
    ];
    let mut out = String::new();
    while let Some((before, rest)) = text.split_once('"') {
        let ends_name = |at: &usize| AFTER_NAME.iter().any(|it| rest[at + 1..].starts_with(it));
        let end = rest.match_indices('"').map(|(at, _)| at).find(ends_name).unwrap_or(rest.len());
        out.extend([before, "\"", thread_name(&rest[..end]).as_deref().unwrap_or(REDACTED), "\""]);
        text = rest.get(end + 1..).unwrap_or_default();
    }
    out + text
}

fn is_name(text: &str) -> bool {
    !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c))
}

/// The JVM joins arguments with spaces, so any word may be part of a secret. Only recognized words are kept.
fn arguments(text: &str) -> String {
    let mut kept = Vec::new();
    let mut previous = "";
    for word in text.split_whitespace() {
        let setting = word
            .strip_prefix("-D")
            .or(word.strip_prefix("--override="))
            .or((previous == "--override").then_some(word));
        let flag = word.strip_prefix("-XX:");
        if let Some((name, value)) =
            setting.or(flag).and_then(|pair| pair.split_once('=')).filter(|(name, _)| is_name(name))
        {
            let harmless = if flag.is_some() {
                is_name(value) && !name.starts_with("On")
            } else {
                is_harmless(name, value)
            };
            kept.push(if harmless {
                word.to_owned()
            } else {
                format!("{}{REDACTED}", &word[..word.len() - value.len()])
            });
        } else if ["-XX:+", "-XX:-", "-Xm", "-Xss"]
            .iter()
            .any(|start| word.strip_prefix(start).is_some_and(is_name))
            || word == "--override"
            || (previous.is_empty() && is_name(word))
            || (previous == "kafka.Kafka" && !word.contains('='))
        {
            kept.push(word.to_owned());
        } else {
            kept.extend(agent_limits(word));
        }
        previous = word;
    }
    kept.join(" ")
}

/// The argument that loads weir's agent, with only the name of the jar and the options that limit the heap.
fn agent_limits(word: &str) -> Option<String> {
    let (path, options) = word.strip_prefix("-javaagent:")?.split_once('=')?;
    let jar = path.rsplit('/').next().filter(|jar| jar.starts_with("weir-") && is_name(jar))?;
    let is_limit = |option: &&str| matches!(option.split_once('='), Some(("memory" | "heap" | "hold", size)) if is_name(size));
    let limits: Vec<_> = options.split(',').filter(is_limit).collect();
    (!limits.is_empty()).then(|| format!("-javaagent:{jar}={}", limits.join(",")))
}

fn properties(text: &str) -> Result<String, String> {
    // Do not pass on the properties parser's error message, because it could quote a secret.
    let parsed = PropertySet::parse(text.as_bytes()).map_err(|_| "not valid properties syntax")?;
    let mut out = String::new();
    // A stray line of a multi-line secret parses as a name without a dot or without a value.
    let is_setting = |name: &str, value: &str| {
        is_name(name) && (is_harmless(name, value) || (name.contains('.') && !value.is_empty()))
    };
    for (name, setting) in parsed.iter().filter(|(name, setting)| is_setting(name, &setting.value)) {
        let value = match name {
            "sun.java.command" => arguments(&setting.value),
            _ if is_harmless(name, &setting.value) => setting.value.clone(),
            _ => REDACTED.to_owned(),
        };
        out.extend([name, "=", &plain(value.trim()).replace('\\', "\\\\"), "\n"]);
    }
    Ok(out)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_of_settings_keeps_harmless_values_only() {
        let text = "# the password is hunter2\nlog.dirs=/a,\\\n  /b\nssl.keystore.password hunter2==\n\
                    sasl.jaas.config=Login required \\\n  password=\"hunter2\";\nx.basic.auth.user.info=u:hunter2\n\
                    ssl.key.pass\\u0077ord:hunter2\nplugin.login=hunter2\nhunter2==\nnum.io.threads: 9\n";
        let copy = settings(text, Path::new("/etc/server.properties")).unwrap();
        assert!(!copy.contains("hunter2"), "{copy}");
        for kept in ["log.dirs=/a,/b\n", "num.io.threads=9\n", "sasl.jaas.config=<left out>\n"] {
            assert!(copy.contains(kept), "{copy}");
        }
    }

    #[test]
    fn jcmd_output_keeps_harmless_values_only() {
        let main = "kafka.Kafka s.properties --override ssl.key.password=hunter2 --override num.io.threads=9";
        for (command, text, kept) in [
            (
                "VM.command_line",
                "jvm_args: -Dx=a -hunter2 -javaagent:a.jar=hunter2 -Xmx1g\nhunter2".into(),
                "-Xmx1g",
            ),
            (
                "VM.command_line",
                "jvm_args: -javaagent:/hunter2/weir-agent.jar=x=hunter2,memory=auto".into(),
                "-javaagent:weir-agent.jar=memory=auto",
            ),
            ("VM.command_line", format!("java_command: {main}"), "--override num.io.threads=9"),
            (
                "VM.system_properties",
                format!("sun.java.command={}", main.replace('=', "\\=")),
                "kafka.Kafka s.properties",
            ),
            ("VM.flags", "-XX:OnError=notify -u hunter2 -XX:MaxHeapSize=1024".into(), "-XX:MaxHeapSize=1024"),
            ("VM.flags", "ccstrlist OnError = notify hunter2 {product} {command line}".into(), "OnError"),
            ("Thread.print", "\"pool db://u:hunter2@host\" #5 prio=5".into(), "\" #5 prio=5"),
            ("Thread.print", "\"Thread-1 for \"hunter2\"\" #5 prio=5".into(), "\"Thread-1…\" #5 prio=5"),
            (
                "Thread.print",
                "\"a\nhunter2\" #5\n  which is held by \"hunter2\"\n\"main\" #1".into(),
                "\n\"main\" #1",
            ),
            (
                "Thread.print",
                "\"job \"a\"\nkey=hunter2\" #5\n\tat x\n\n\"main\" #1".into(),
                "#5\n\tat x\n\n\"main\" #1",
            ),
            ("Thread.print", "\"main\" #1\n\"hunter2".into(), "\"main\" #1"),
        ] {
            let copy = jvm(command, &format!("7:\n{text}\n")).unwrap();
            assert!(copy.starts_with("7:\n") && copy.contains(kept) && !copy.contains("hunter2"), "{copy}");
        }
    }
}

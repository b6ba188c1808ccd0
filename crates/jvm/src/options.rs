//! Decides which of the JVM options that were written for a Kafka process are passed on to weir's child JVMs.

use crate::option_files::{options_in, quote, unquote, words};

const COLLECTORS: [&str; 9] =
    ["Serial", "Parallel", "ParallelOld", "ParNew", "ConcMarkSweep", "G1", "Z", "Shenandoah", "Epsilon"];
/// Prefixes of the options that load an agent or configure JMX.
const AGENTS: [&str; 4] = ["-javaagent", "-agent", "-Xrun", "-Dcom.sun.management"];
/// Prefixes of the options that size a JVM.
const SIZES: [&str; 10] = [
    "-Xmx",
    "-Xms",
    "-Xmn",
    "-XX:MaxHeapSize",
    "-XX:SoftMaxHeapSize",
    "-XX:MinHeapSize",
    "-XX:InitialHeapSize",
    "-XX:NewSize",
    "-XX:MaxNewSize",
    "-XX:MaxDirectMemorySize",
];
/// The variables from which a JVM takes options by itself.
pub(crate) const JVM_VARIABLES: [&str; 3] = ["JAVA_TOOL_OPTIONS", "JDK_JAVA_OPTIONS", "_JAVA_OPTIONS"];
/// The environment variables whose JVM options Kafka's start scripts put on the `java` command line, in the order in which
/// they appear there.
const SCRIPT_VARIABLES: [&str; 8] = [
    "KAFKA_HEAP_OPTS",
    "KAFKA_JVM_PERFORMANCE_OPTS",
    "KAFKA_GC_LOG_OPTS",
    "KAFKA_JMX_OPTS",
    "KAFKA_LOG4J_OPTS",
    "JAVA_DEBUG_OPTS",
    "KAFKA_OPTS",
    "EXTRA_ARGS",
];

fn starts_with_any(option: &str, beginnings: &[&str]) -> bool {
    beginnings.iter().any(|it| option.starts_with(it))
}

fn is_collector(option: &str) -> bool {
    option
        .strip_prefix("-XX:+Use")
        .and_then(|it| it.strip_suffix("GC"))
        .is_some_and(|it| COLLECTORS.contains(&it))
}

/// Whether a JVM option loads an agent or configures JMX. Either may open a port, so only one process can have it.
pub fn is_agent_option(option: &str) -> bool {
    starts_with_any(option, &AGENTS)
}

/// Returns the JVM `options` with exactly one garbage collector, since a JVM refuses two: the last one listed, or else the
/// one that uses the least memory.
pub(crate) fn with_one_collector(options: &[String]) -> impl Iterator<Item = &str> {
    let options = options.iter().map(String::as_str);
    let collector = options.clone().rfind(|it| is_collector(it)).unwrap_or("-XX:+UseSerialGC");
    std::iter::once(collector).chain(options.filter(|it| !is_collector(it)))
}

/// Splits `text` into JVM options at white space, and replaces each reference to an options file with that file's options.
/// Sets `has_files` if there was such a reference.
pub(crate) fn of_command_line(text: &str, has_files: &mut bool) -> Vec<String> {
    let expand =
        |word: &str| options_in(word).inspect(|_| *has_files = true).unwrap_or_else(|| vec![word.to_owned()]);
    text.split_whitespace().flat_map(expand).collect()
}

/// The options that a child JVM inherits from the environment variables of Kafka's scripts ([`SCRIPT_VARIABLES`]). Options
/// that size a broker's JVM, open its ports or name its log files are dropped. From variables other than `KAFKA_OPTS`, only
/// system properties are kept, which weir reads too.
pub(crate) fn of_scripts(variable: impl Fn(&str) -> Option<String>, has_files: &mut bool) -> Vec<String> {
    let mut options = Vec::new();
    for name in SCRIPT_VARIABLES {
        let all = of_command_line(&variable(name).unwrap_or_default(), has_files).into_iter();
        let kept = all.filter(|it| !is_agent_option(it) && !starts_with_any(it, &["-X", "-Dlog4j"]));
        options.extend(kept.filter(|it| name == "KAFKA_OPTS" || it.starts_with("-D")));
    }
    options
}

/// Removes the garbage collector and memory size options from an environment variable that a JVM reads by itself
/// ([`JVM_VARIABLES`]). The result is still passed in the environment, because it may hold secrets.
pub(crate) fn of_jvm_variable(text: &str, keeps_agents: bool) -> String {
    let expand = |word: &str| match options_in(&unquote(word)) {
        Some(options) => options.iter().map(|it| quote(it)).collect(),
        None => vec![word.to_owned()],
    };
    let is_kept = |word: &String| {
        let option = unquote(word);
        let is_dropped = is_collector(&option) || starts_with_any(&option, &SIZES);
        !is_dropped && (keeps_agents || !is_agent_option(&option))
    };
    words(text).flat_map(expand).filter(is_kept).collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_child_inherits_kerberos_options_but_no_sizes_or_ports() {
        let options =
            "-Xmx16g -Djava.security.krb5.conf=/k  -javaagent:jmx.jar=7071 -XX:+UseG1GC --add-opens a/b=c";
        let kept = of_scripts(|name| (name == "KAFKA_OPTS").then(|| options.to_owned()), &mut false);
        assert_eq!(kept, ["-Djava.security.krb5.conf=/k", "--add-opens", "a/b=c"]);
    }

    #[test]
    fn a_child_gets_the_system_properties_of_every_variable_of_the_scripts() {
        let options = of_scripts(
            |name| match name {
                "EXTRA_ARGS" => Some("-name kafkaServer -loggc -Da=3".to_owned()),
                "KAFKA_OPTS" => Some("-ea -Da=2".to_owned()),
                "KAFKA_JMX_OPTS" => Some("-Dcom.sun.management.jmxremote.port=1".to_owned()),
                "KAFKA_JVM_PERFORMANCE_OPTS" => Some("-server -XX:+UseG1GC -Da=1".to_owned()),
                _ => None,
            },
            &mut false,
        );
        assert_eq!(options, ["-Da=1", "-ea", "-Da=2", "-Da=3"]);
    }

    #[test]
    fn the_jvms_own_variables_lose_collectors_and_sizes_but_keep_their_quotes() {
        let text = " '-XX:+UseZGC' -Xmn2g\t-Da=\"b  -Xmx1g it's\" -javaagent:a.jar -XX:+UseMaximumCompactionOnSystemGC";
        let (property, flag) = ("-Da=\"b  -Xmx1g it's\"", "-XX:+UseMaximumCompactionOnSystemGC");
        assert_eq!(of_jvm_variable(text, true), format!("{property} -javaagent:a.jar {flag}"));
        assert_eq!(of_jvm_variable(text, false), format!("{property} {flag}"));
    }

    #[test]
    fn options_in_files_are_filtered_like_the_others() {
        let dir = tempfile::tempdir().unwrap();
        let (arguments, vm) = (dir.path().join("arguments"), dir.path().join("vm"));
        let text = format!("-Xmx16g \"-Da=b c\" -javaagent:a.jar -XX:VMOptionsFile={}", vm.display());
        std::fs::write(&arguments, text).unwrap();
        std::fs::write(&vm, "-XX:+UseG1GC\n-Db=#").unwrap();
        let (text, mut has_files) = (format!("@{}", arguments.display()), false);
        for variable in ["KAFKA_OPTS", "KAFKA_HEAP_OPTS"] {
            let kept = of_scripts(|name| (name == variable).then(|| text.clone()), &mut has_files);
            assert_eq!(kept, ["-Da=b c", "-Db=#"]);
        }
        assert!(has_files);
        assert_eq!(of_jvm_variable(&text, false), "'-Da=b c' '-Db=#'");
        assert_eq!(of_jvm_variable("@/missing", false), "@/missing");
    }

    #[test]
    fn the_last_collector_is_the_only_one() {
        let options = ["-XX:+UseG1GC", "-Da=b", "-XX:+UseParallelGC"].map(str::to_owned);
        assert_eq!(Vec::from_iter(with_one_collector(&options)), ["-XX:+UseParallelGC", "-Da=b"]);
        assert_eq!(Vec::from_iter(with_one_collector(&[])), ["-XX:+UseSerialGC"]);
    }
}

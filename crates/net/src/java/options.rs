//! The options that Kafka's scripts would pass to a JVM, taken from this process's environment.

use std::path::Path;

use crate::file::{FileError, read_file};

/// The variables that Kafka's scripts and the JVM take options from, in the order in which they reach the JVM.
pub(super) const VARIABLES: [&str; 11] = [
    "JAVA_TOOL_OPTIONS",
    "JDK_JAVA_OPTIONS",
    "KAFKA_HEAP_OPTS",
    "KAFKA_JVM_PERFORMANCE_OPTS",
    "KAFKA_GC_LOG_OPTS",
    "KAFKA_JMX_OPTS",
    "KAFKA_LOG4J_OPTS",
    "JAVA_DEBUG_OPTS",
    "KAFKA_OPTS",
    "EXTRA_ARGS",
    "_JAVA_OPTIONS",
];
pub(super) const MAX_FILE_BYTES: usize = 256 * 1024;

/// The JVM options found in the environment, each with the name of the environment variable that sets it.
#[derive(Default)]
pub(crate) struct JvmOptions {
    options: Vec<(&'static str, String)>,
    /// The first argument file that could not be read: the variable that names it, and the reason.
    pub(super) unread: Option<(&'static str, FileError)>,
}

impl JvmOptions {
    /// Collects the options from the environment, and reads the argument files that they name.
    pub(crate) fn of_environment() -> Self {
        Self::of(variable)
    }

    pub(super) fn of(environment: impl Fn(&str) -> Option<String>) -> Self {
        let mut all = Self::default();
        for variable in VARIABLES {
            for option in words(&environment(variable).unwrap_or_default()) {
                let path = option.strip_prefix('@').or_else(|| option.strip_prefix("-XX:VMOptionsFile="));
                match path.map(|path| read_file(Path::new(path), MAX_FILE_BYTES)) {
                    None => all.options.push((variable, option)),
                    Some(Ok(bytes)) => {
                        all.options.extend(words(&String::from_utf8_lossy(&bytes)).map(|it| (variable, it)));
                    }
                    Some(Err(reason)) => _ = all.unread.get_or_insert((variable, reason)),
                }
            }
        }
        all
    }

    /// Finds the last JVM option `-Dname=value`, and returns the environment variable that contains it and the value.
    pub(crate) fn property(&self, name: &str) -> Option<(&'static str, &str)> {
        self.options.iter().rev().find_map(|(variable, option)| {
            Some((*variable, option.strip_prefix("-D")?.strip_prefix(name)?.strip_prefix('=')?))
        })
    }

    /// The environment variable whose JVM options set the system property `name` to true, if any.
    pub(crate) fn enabled_by(&self, name: &str) -> Option<&'static str> {
        self.property(name)
            .filter(|(_, value)| value.eq_ignore_ascii_case("true"))
            .map(|(variable, _)| variable)
    }
}

/// The system property `name` as a JVM that Kafka's scripts start in this environment would have it.
pub fn jvm_property(name: &str) -> Option<String> {
    JvmOptions::of_environment().property(name).map(|(_, value)| value.to_owned())
}

pub(super) fn variable(name: &str) -> Option<String> {
    std::env::var_os(name).map(|value| value.to_string_lossy().into_owned())
}

/// Splits the text of an environment variable or an argument file into JVM options, removing quotes and comment lines.
fn words(text: &str) -> impl Iterator<Item = String> {
    let lines = text.lines().filter(|line| !line.trim_start().starts_with('#'));
    lines.flat_map(str::split_ascii_whitespace).map(|word| word.replace(['"', '\''], ""))
}

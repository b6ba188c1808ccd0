//! Which of the shipped metric mappings replaces the monitoring of a Kafka node. It reads only the node's files and `/proc`.

use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};

use rustix::process::Pid;
use weir_broker::takeover::{Finding, Report};
use weir_metadata::properties::BrokerConfig;

const ID: &str = "metrics";
const MAX_FILE_BYTES: u64 = 1 << 20;
/// A metric name that Bitnami's rules for the JMX exporter build, and that Strimzi's and Confluent's do not.
const BITNAMI_RULE: &str = "kafka_server_$1_total_$2_$3";
const DATADOG_CHECKS: &str = "/etc/datadog-agent/conf.d";

/// A process that locks one of the node's directories. What the current user may not read is empty.
struct Process {
    directory: PathBuf,
    /// The arguments and the environment variables. They may hold secrets, so they are never printed.
    words: Vec<String>,
}

impl Process {
    fn new(pid: Pid) -> Self {
        let directory = PathBuf::from(format!("/proc/{}", pid.as_raw_nonzero()));
        let text = ["cmdline", "environ"].map(|name| read(&directory.join(name))).join("\0");
        Self { words: text.split(['\0', ' ']).map(str::to_owned).collect(), directory }
    }

    /// The path under which this process's file `path` can be opened from here.
    fn file(&self, path: &str) -> PathBuf {
        match path.strip_prefix('/') {
            Some(relative) => self.directory.join("root").join(relative),
            None => self.directory.join("cwd").join(path),
        }
    }

    fn has(&self, prefix: &str) -> bool {
        self.words.iter().any(|word| word.starts_with(prefix))
    }

    /// The rules of the JMX exporter that runs in this JVM, from `-javaagent:JAR=[HOST:]PORT:FILE`.
    fn exporter_rules(&self) -> Option<String> {
        self.words.iter().find_map(|word| {
            let (jar, options) = word.strip_prefix("-javaagent:")?.split_once('=')?;
            let rules = read(&self.file(options.rsplit(':').next().filter(|_| jar.contains("jmx"))?));
            (!rules.is_empty()).then_some(rules)
        })
    }
}

/// The start of a regular file, or nothing if it cannot be read.
fn read(path: &Path) -> String {
    let mut bytes = Vec::new();
    if path.is_file() {
        let _ = File::open(path).and_then(|file| file.take(MAX_FILE_BYTES).read_to_end(&mut bytes));
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

/// Names the mapping for each kind of monitoring that the node shows signs of. `file` is its properties file, and `holders` are
/// the processes that lock its directories.
pub(super) fn check(
    config: &BrokerConfig,
    file: Option<&Path>,
    holders: &[Option<Pid>],
    report: &mut Report,
) {
    let process = holders.iter().flatten().next().map(|pid| Process::new(*pid));
    if let Some(sign) = bitnami(config, file, process.as_ref()) {
        let text = format!(
            "{sign}, and weir does not serve the metric names of Bitnami's exporter; add \
             share/weir/monitoring/bitnami-rules.yml to Prometheus's rule_files"
        );
        report.warnings.push(Finding::new(ID, text));
    }
    if let Some(sign) = datadog(process.as_ref()) {
        let text = format!(
            "{sign}, and Datadog's Kafka check needs JMX; replace that check with \
             share/weir/monitoring/datadog-openmetrics.yaml"
        );
        report.warnings.push(Finding::new(ID, text));
    }
}

fn bitnami(config: &BrokerConfig, file: Option<&Path>, process: Option<&Process>) -> Option<&'static str> {
    if let Some(rules) = process.and_then(Process::exporter_rules) {
        return rules.contains(BITNAMI_RULE).then_some("the node's JMX exporter has Bitnami's rules");
    }
    // Bitnami's chart runs the exporter in another container, so only its image can be seen.
    let is_bitnamis = |path: &Path| path.iter().any(|part| part == "bitnami");
    let is_in_image = process.is_some_and(|it| it.has("BITNAMI_APP_NAME=") || it.has("/opt/bitnami/"));
    (is_in_image
        || file.is_some_and(is_bitnamis)
        || config.log_dirs().iter().any(|it| is_bitnamis(it.as_ref())))
    .then_some("the node was installed from Bitnami's image")
}

fn datadog(process: Option<&Process>) -> Option<&'static str> {
    let here = std::env::var_os("DD_CONFD_PATH").map_or_else(|| DATADOG_CHECKS.into(), PathBuf::from);
    let names = ["kafka.d/conf.yaml", "kafka.d/conf.yml", "kafka.yaml"];
    let mut directories = process.map(|it| it.file(DATADOG_CHECKS)).into_iter().chain([here]);
    if directories.any(|directory| names.iter().any(|name| directory.join(name).exists())) {
        return Some("the Datadog Agent is configured for Kafka");
    }
    let is_monitored = |process: &&Process| {
        ["DD_AGENT_HOST=", "DD_ENTITY_ID=", "DD_SERVICE=", "-Ddd."].iter().any(|it| process.has(it))
            || process.words.iter().any(|it| it.starts_with("-javaagent:") && it.contains("dd-java-agent"))
    };
    process.filter(is_monitored).map(|_| "the node's process has Datadog's settings")
}

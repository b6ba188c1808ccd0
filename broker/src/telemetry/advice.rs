//! Words the advice in messages for the place where the server runs: a chart value, a variable or a unit setting.
//!
//! The scripts and the unit in `packaging/` name that place in the environment variable `WEIR_DEPLOYMENT`.

use std::sync::LazyLock;

use weir_metadata::properties::keys;

/// What started this process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Deployment {
    Chart,
    Strimzi,
    Image,
    Systemd,
    CommandLine,
}

use Deployment::{Chart, CommandLine, Image, Strimzi, Systemd};

impl Deployment {
    pub(crate) fn current() -> Self {
        static CURRENT: LazyLock<Deployment> =
            LazyLock::new(|| match std::env::var("WEIR_DEPLOYMENT").as_deref() {
                Ok("chart") => Chart,
                Ok("strimzi") => Strimzi,
                Ok("image") => Image,
                Ok("systemd") => Systemd,
                _ => CommandLine,
            });
        *CURRENT
    }
}

const BUDGET: &str = keys::MEMORY_BUDGET_BYTES.name;
const SKIP_CORRUPT: &str = keys::SKIP_CORRUPT_COORDINATOR_BATCHES.name;

/// Each row has the deployments, the name of a setting, and what that setting is called there.
///
/// Messages of any crate may name these settings. A row never matches prose, which can be reworded:
/// advice that names no setting comes from one of the functions below.
const TRANSLATIONS: &[(&[Deployment], &str, &str)] = &[
    (&[Chart], BUDGET, "the budget follows from the chart's value `memory`"),
    (&[Strimzi], BUDGET, "the budget follows from the node pool's `resources` and `jvmOptions`"),
    (&[Image], BUDGET, "the budget's variable is KAFKA_MEMORY_BUDGET_BYTES"),
    (
        &[Chart, Strimzi],
        "ulimit -n",
        "a pod gets that limit from LimitNOFILE= of its machine's container runtime",
    ),
    (&[Image], "ulimit -n", "a container sets that with --ulimit nofile=N, or ulimits in Compose"),
    (&[Systemd], "ulimit -n", "set LimitNOFILE= with `systemctl edit weir`"),
    (
        &[Chart, Strimzi, Image],
        "sysctl -w",
        "set net.core.* on the host, and net.ipv4.* in the container's sysctls",
    ),
    (&[Chart], "--override ", "in the chart, properties go into the value `config`"),
    (&[Chart], SKIP_CORRUPT, "in the chart, properties go into the value `config`"),
    (&[Strimzi], "--override ", "under Strimzi, properties go into spec.kafka.config"),
    (&[Strimzi], SKIP_CORRUPT, "under Strimzi, properties go into spec.kafka.config"),
    (&[Systemd], "--override ", "the service reads its properties from /etc/weir/server.properties"),
    (&[Image], keys::KAFKA_CONTROLLER_ENABLE.name, "its variable is KAFKA_KAFKA_CONTROLLER_ENABLE"),
    (&[Chart, Image], "KAFKA_HOME", "the image that is built with --target jvm has Java and Kafka"),
    (&[Chart, Image], "JAVA_HOME", "the image that is built with --target jvm has Java and Kafka"),
];

/// How to follow the advice of `message` where this server runs, if that differs from a command line.
#[doc(hidden)]
pub fn local_advice(message: &str) -> Option<String> {
    translate(Deployment::current(), message)
}

fn translate(deployment: Deployment, message: &str) -> Option<String> {
    let rows = TRANSLATIONS
        .iter()
        .filter(|(places, setting, _)| places.contains(&deployment) && message.contains(setting));
    let mut found: Vec<_> = rows.map(|(.., text)| *text).collect();
    found.dedup();
    (!found.is_empty()).then(|| found.join("; "))
}

/// How to let one startup format an empty log directory.
pub(crate) fn format_once() -> String {
    let property = keys::LOG_DIRS_AUTO_FORMAT.name;
    match (Deployment::current(), std::env::var("WEIR_VOLUME_ID")) {
        (Chart, Ok(id)) => {
            format!("upgrade the release with the value formatVolume={id}, which restarts no other pod")
        }
        (Strimzi, _) => format!("set {property}=true in spec.kafka.config until the pod has started"),
        (Image, _) => "start once with the variable KAFKA_LOG_DIRS_AUTO_FORMAT=true".to_owned(),
        (Systemd, _) => format!("start once with {property}=true in /etc/weir/server.properties"),
        _ => format!("start once with --override {property}=true"),
    }
}

/// How to give the container at least `mib` MiB.
pub(crate) fn raise_memory(mib: u64) -> String {
    match Deployment::current() {
        Chart => format!("set the chart's value `memory` to at least {mib}Mi"),
        _ => format!("raise it to at least {mib} MiB"),
    }
}

/// How to raise the memory limit of this process.
pub(crate) fn raise_limit() -> &'static str {
    match Deployment::current() {
        Image => "raise the limit (the container's --memory, or mem_limit in Compose)",
        Systemd => "raise the limit (the unit's MemoryMax=)",
        Chart | Strimzi | CommandLine => "raise the limit",
    }
}

/// How to write to `dir`, which is on a read-only mount.
pub(crate) fn make_writable(dir: &str) -> String {
    match Deployment::current() {
        Chart | Strimzi | Image => "mount a writable volume there".to_owned(),
        Systemd | CommandLine => format!(
            "mount it for writing; if a unit's ProtectSystem= covers it, create it and add ReadWritePaths={dir} with \
             `systemctl edit weir`"
        ),
    }
}

/// How to let `user` write to `dir`, which is or is below a directory of the user id `owner`.
pub(crate) fn grant_access(dir: &str, user: &str, owner: u32) -> String {
    match Deployment::current() {
        Chart => "set podSecurityContext.fsGroup, or change the volume's owner".to_owned(),
        Strimzi => "set fsGroup in template.pod.securityContext, or change the volume's owner".to_owned(),
        Image => {
            format!("change the volume's owner, or run the container with --user {owner} (user in Compose)")
        }
        Systemd | CommandLine => format!("run `mkdir -p {dir} && chown -R {user} {dir}` as root"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn advice_names_the_setting_of_its_deployment() {
        let message = "raise memory.budget.bytes and ulimit -n";
        for (deployment, setting) in
            [(Chart, "`memory`"), (Strimzi, "jvmOptions"), (Image, "--ulimit"), (Systemd, "LimitNOFILE=")]
        {
            assert!(translate(deployment, message).unwrap().contains(setting));
            assert_eq!(translate(deployment, "a login has failed"), None);
        }
        assert_eq!(translate(CommandLine, message), None);
    }
}

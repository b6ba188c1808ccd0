//! Words the advice in messages for the place where the server runs: a chart value, a variable or a unit setting.
//!
//! The scripts and the unit in `packaging/` name that place in the environment variable `WEIR_DEPLOYMENT`.
//!
//! A message asks for its own advice, through a method of [`Deployment`] or an [`Advice`] in its format string. For an error
//! of a lower crate, the code that reports it does.

use std::fmt;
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

    /// How to let one startup format an empty log directory.
    pub(crate) fn format_once(self) -> String {
        let property = keys::LOG_DIRS_AUTO_FORMAT.name;
        match (self, std::env::var("WEIR_VOLUME_ID")) {
            (Chart, Ok(id)) => {
                format!("upgrade the release with the value formatVolume={id}, which restarts no other pod")
            }
            (Strimzi, _) => format!("set {property}=true in spec.kafka.config until the pod has started"),
            (Image, _) => "start once with the variable KAFKA_LOG_DIRS_AUTO_FORMAT=true".to_owned(),
            (Systemd, _) => format!("start once with {property}=true in /etc/weir/server.properties"),
            _ => format!("start once with --override {property}=true"),
        }
    }

    /// How to get a budget of `budget_mib`, whose plan needs a container of `limit_mib`.
    pub(crate) fn raise_memory(self, budget_mib: u64, limit_mib: u64) -> String {
        match self {
            Chart => format!("set the chart's value `memory` to at least {limit_mib}Mi"),
            Strimzi => format!(
                "give the node pool at least `-Xmx: {budget_mib}m` in jvmOptions and `memory: {limit_mib}Mi` in resources"
            ),
            _ => format!(
                "give the broker a container of at least {limit_mib} MiB, for a budget of {budget_mib} MiB"
            ),
        }
    }

    /// How to raise the memory limit of this process.
    pub(crate) fn raise_limit(self) -> &'static str {
        match self {
            Image => "raise the limit (the container's --memory, or mem_limit in Compose)",
            Systemd => "raise the limit (the unit's MemoryMax=)",
            Chart | Strimzi | CommandLine => "raise the limit",
        }
    }

    /// How to write to `dir`, which is on a read-only mount.
    pub(crate) fn make_writable(self, dir: &str) -> String {
        match self {
            Chart | Strimzi | Image => "mount a writable volume there".to_owned(),
            Systemd | CommandLine => format!(
                "mount it for writing; if a unit's ProtectSystem= covers it, create it and add \
                 ReadWritePaths={dir} with `systemctl edit weir`"
            ),
        }
    }

    /// How to let `user` write to `dir`, which is or is below a directory of the user id `owner`.
    pub(crate) fn grant_access(self, dir: &str, user: &str, owner: u32) -> String {
        match self {
            Chart => "set podSecurityContext.fsGroup, or change the volume's owner".to_owned(),
            Strimzi => "set fsGroup in template.pod.securityContext, or change the volume's owner".to_owned(),
            Image => {
                format!(
                    "change the volume's owner, or run the container with --user {owner} (user in Compose)"
                )
            }
            Systemd | CommandLine => format!("run `mkdir -p {dir} && chown -R {user} {dir}` as root"),
        }
    }

    fn set_budget(self) -> Option<&'static str> {
        match self {
            Chart => Some("the budget follows from the chart's value `memory`"),
            Strimzi => Some("the budget follows from the node pool's `resources` and `jvmOptions`"),
            Image => Some("the budget's variable is KAFKA_MEMORY_BUDGET_BYTES"),
            Systemd | CommandLine => None,
        }
    }

    fn raise_descriptor_limit(self) -> Option<&'static str> {
        match self {
            Chart | Strimzi => {
                Some("a pod gets that limit from LimitNOFILE= of its machine's container runtime")
            }
            Image => Some("a container sets that with --ulimit nofile=N, or ulimits in Compose"),
            Systemd => Some("set LimitNOFILE= with `systemctl edit weir`"),
            CommandLine => None,
        }
    }

    fn set_property(self) -> Option<&'static str> {
        match self {
            Chart => Some("in the chart, properties go into the value `config`"),
            Strimzi => Some("under Strimzi, properties go into spec.kafka.config"),
            Systemd => Some("the service reads its properties from /etc/weir/server.properties"),
            Image => Some("a container takes properties as variables, such as KAFKA_MEMORY_BUDGET_BYTES"),
            CommandLine => None,
        }
    }

    fn enable_controller(self) -> Option<&'static str> {
        (self == Image).then_some("its variable is KAFKA_KAFKA_CONTROLLER_ENABLE")
    }

    fn install_java(self) -> Option<&'static str> {
        matches!(self, Chart | Image)
            .then_some("the image that is built with --target jvm has Java and Kafka")
    }
}

/// How to change a setting where this server runs. It is displayed in parentheses after a space, or not at all if the setting's
/// name says enough there.
#[derive(Clone, Copy, Debug)]
pub struct Advice(fn(Deployment) -> Option<&'static str>);

pub const SET_BUDGET: Advice = Advice(Deployment::set_budget);
pub const SET_PROPERTY: Advice = Advice(Deployment::set_property);
pub(crate) const RAISE_DESCRIPTOR_LIMIT: Advice = Advice(Deployment::raise_descriptor_limit);
pub(crate) const ENABLE_CONTROLLER: Advice = Advice(Deployment::enable_controller);
pub(crate) const INSTALL_JAVA: Advice = Advice(Deployment::install_java);

impl Advice {
    pub(crate) fn text(self) -> Option<&'static str> {
        self.0(Deployment::current())
    }
}

impl fmt::Display for Advice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.text().map_or(Ok(()), |text| write!(f, " ({text})"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn advice_names_the_setting_of_its_deployment() {
        for (deployment, advice, setting) in [
            (Chart, SET_BUDGET, "`memory`"),
            (Strimzi, SET_BUDGET, "jvmOptions"),
            (Image, RAISE_DESCRIPTOR_LIMIT, "--ulimit"),
            (Systemd, RAISE_DESCRIPTOR_LIMIT, "LimitNOFILE="),
        ] {
            assert!(advice.0(deployment).unwrap().contains(setting));
            assert_eq!(advice.0(CommandLine), None);
        }
    }
}

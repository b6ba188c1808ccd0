//! The levels of the process's loggers, which the broker-logger config API describes and changes (KIP-412).
//!
//! A logger is a prefix of log targets. As in Kafka, changes are not stored: a restart restores the levels of the startup.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use tracing::level_filters::LevelFilter;

use super::advice::Deployment;

/// The logger whose level applies to every target without one of its own.
pub(crate) const ROOT_LOGGER: &str = "root";

/// The names of the loggers that always exist. In addition there are `root` and any logger that is given a level at startup.
const LOGGERS: [&str; 18] = [
    "weir",
    "weir::audit",
    "weir::changes",
    "weir_broker",
    "weir_broker::api",
    "weir_broker::cluster",
    "weir_broker::coordinators",
    "weir_broker::http",
    "weir_broker::net",
    "weir_broker::replica",
    "weir_broker::replica::follower",
    "weir_broker::replica::remote",
    "weir_broker::security",
    "weir_broker::server",
    "weir_net",
    "weir_storage",
    "weir_storage::log::cleaner",
    "weir_tier",
];

/// Kafka's log levels, in the order in which its error message for an invalid level lists them. FATAL turns logging off,
/// because weir logs nothing above ERROR.
pub(crate) const LEVELS: [(&str, LevelFilter); 6] = [
    ("DEBUG", LevelFilter::DEBUG),
    ("ERROR", LevelFilter::ERROR),
    ("FATAL", LevelFilter::OFF),
    ("INFO", LevelFilter::INFO),
    ("TRACE", LevelFilter::TRACE),
    ("WARN", LevelFilter::WARN),
];

/// The first parts of the names of the loggers in a Kafka broker's JVM.
const JAVA_ROOTS: [&str; 5] = ["kafka", "state", "org", "io", "com"];
const MAX_JAVA_LOGGERS: usize = 256;
const MAX_NAME_BYTES: usize = 200;
/// The only one of Kafka's loggers that has an effect. Its level takes precedence over that of [`AUDIT_LOGGER`], which
/// Strimzi's operator sets to the root's.
const AUTHORIZER_LOGGER: &str = "kafka.authorizer.logger";
const AUDIT_LOGGER: &str = "weir::audit";

type Reload = Box<dyn Fn(&str) -> Result<(), String> + Send>;

struct Control {
    /// Maps the name of each logger to its log level, or to `None` if no level is set for that logger.
    loggers: BTreeMap<String, Option<LevelFilter>>,
    /// The loggers of Kafka that a client has set. They are only listed, so that an operator finds what it has set.
    java_loggers: BTreeMap<String, LevelFilter>,
    reload: Reload,
}

/// The control of the log levels. It is global because the `tracing` subscriber is global.
static CONTROL: Mutex<Option<Control>> = Mutex::new(None);

/// Lets clients change the log levels of this process through the broker-logger config API. `directives` are those in force,
/// such as `info,weir_storage=debug`, and `reload` replaces the subscriber's filter with new ones.
pub fn control_log_levels(directives: &str, reload: impl Fn(&str) -> Result<(), String> + Send + 'static) {
    *CONTROL.lock() = Some(Control::new(directives, Box::new(reload)));
}

impl Control {
    fn new(directives: &str, reload: Reload) -> Self {
        let mut loggers: BTreeMap<_, _> = LOGGERS.iter().map(|name| ((*name).to_owned(), None)).collect();
        loggers.insert(ROOT_LOGGER.to_owned(), Some(LevelFilter::OFF));
        for directive in directives.split(',') {
            let (name, level) = directive.rsplit_once('=').unwrap_or((ROOT_LOGGER, directive));
            loggers.insert(name.trim().to_owned(), level.trim().parse().ok());
        }
        Control { loggers, java_loggers: BTreeMap::new(), reload }
    }

    /// The log level of a logger, which is that of the longest prefix of its name that has a level set.
    fn effective(&self, name: &str) -> LevelFilter {
        let prefixes = self.loggers.iter().rev().filter(|(prefix, _)| name.starts_with(*prefix));
        let mut levels = prefixes.map(|(_, level)| level).chain(self.loggers.get(ROOT_LOGGER));
        levels.find_map(|level| *level).unwrap_or(LevelFilter::OFF)
    }

    fn change(&mut self, changes: &[(&str, Option<LevelFilter>)]) -> Result<(), String> {
        let (mut loggers, mut java_loggers) = (self.loggers.clone(), self.java_loggers.clone());
        for &(name, level) in changes {
            match (loggers.get_mut(name), level) {
                (Some(own), _) => *own = level,
                (None, Some(level)) => _ = java_loggers.insert(name.to_owned(), level),
                (None, None) => _ = java_loggers.remove(name),
            }
            if java_loggers.len() > MAX_JAVA_LOGGERS {
                return Err(format!(
                    "At most {MAX_JAVA_LOGGERS} of Kafka's loggers can have a level; delete some first."
                ));
            }
        }
        let directives = loggers.iter().filter_map(|(name, level)| {
            let level =
                java_loggers.get(AUTHORIZER_LOGGER).filter(|_| name == AUDIT_LOGGER).copied().or(*level);
            level.map(|level| if name == ROOT_LOGGER { level.to_string() } else { format!("{name}={level}") })
        });
        (self.reload)(&directives.collect::<Vec<_>>().join(","))?;
        (self.loggers, self.java_loggers) = (loggers, java_loggers);
        Ok(())
    }
}

/// Whether the program that runs the server has called [`control_log_levels`].
pub(crate) fn is_alterable() -> bool {
    CONTROL.lock().is_some()
}

/// Each logger with Kafka's name for its effective level.
pub(crate) fn describe() -> Vec<(String, &'static str)> {
    let name_of = |level| LEVELS.iter().find(|(_, it)| *it == level).map_or("", |(name, _)| *name);
    match &*CONTROL.lock() {
        Some(control) => {
            let own = control.loggers.keys().map(|it| (it.clone(), name_of(control.effective(it))));
            own.chain(control.java_loggers.iter().map(|(it, level)| (it.clone(), name_of(*level)))).collect()
        }
        None => vec![(ROOT_LOGGER.to_owned(), name_of(LevelFilter::current()))],
    }
}

/// Whether Kafka could have a logger of this name. Under Strimzi any name counts: there Kafka has every logger of the
/// operator's file, and the operator restarts a broker that refuses one.
pub(crate) fn is_java_logger(name: &str) -> bool {
    let has_root = name.split('.').next().is_some_and(|it| JAVA_ROOTS.contains(&it));
    (1..=MAX_NAME_BYTES).contains(&name.len())
        && name.bytes().all(|it| it.is_ascii_graphic())
        && (has_root || Deployment::current() == Deployment::Strimzi)
}

/// Sets the levels of Kafka's loggers and of those that [`describe`] lists, or removes them with `None`.
pub(crate) fn change(changes: &[(&str, Option<LevelFilter>)]) -> Result<(), String> {
    match &mut *CONTROL.lock() {
        Some(control) => control.change(changes),
        None => {
            Err("The program that runs this server does not allow its log levels to be altered.".to_owned())
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    #[test]
    fn a_logger_without_a_level_has_that_of_its_longest_prefix() {
        let (sender, reloaded) = mpsc::channel();
        let reload = move |directives: &str| sender.send(directives.to_owned()).map_err(|it| it.to_string());
        let mut control = Control::new("info, weir_broker=warn,hyper=off", Box::new(reload));
        control.change(&[("weir_broker::replica", Some(LevelFilter::TRACE)), ("hyper", None)]).unwrap();
        assert_eq!(reloaded.recv().unwrap(), "info,weir_broker=warn,weir_broker::replica=trace");
        let levels =
            ["hyper", "weir_broker::api", "weir_broker::replica::remote"].map(|it| control.effective(it));
        assert_eq!(levels, [LevelFilter::INFO, LevelFilter::WARN, LevelFilter::TRACE]);

        drop(reloaded);
        control.change(&[(ROOT_LOGGER, Some(LevelFilter::DEBUG))]).unwrap_err();
        assert_eq!(control.effective(ROOT_LOGGER), LevelFilter::INFO);
    }
}

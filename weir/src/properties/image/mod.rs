//! Turns the variables, files and volumes of a container that was set up for another Kafka image into a node's properties.
//!
//! What this module derives becomes a variable, so that the server treats it as any other and never logs its value.

mod bitnami;
mod data;
mod files;
mod init_scripts;
mod logins;
mod settings;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::{Path, PathBuf};

use weir_metadata::properties::{Origin, PropertySet};

use super::environment::{self, BITNAMI_PREFIX, property_of, variable_of};

/// The nodes of a Compose file that sets no cluster id get this one from apache/kafka.
const DEFAULT_CLUSTER_ID: &str = "5L6g3nShT-eMCtK--X86sw";

/// The sources of a node's properties in a container.
#[derive(Default)]
pub(crate) struct Container {
    /// Whether the image has Kafka and stands in for Kafka's images, which includes reading their files.
    pub(crate) has_kafka: bool,
    variables: BTreeMap<OsString, OsString>,
    /// The mounted properties file, with its content.
    file: Option<(PathBuf, Vec<u8>)>,
    overrides: PropertySet,
    /// The properties from all of the above.
    settings: PropertySet,
    pub(crate) warnings: Vec<String>,
}

impl Container {
    /// Reads this process's variables and the mounted file. `options` are those of `weir server`.
    pub(crate) fn read(options: &[String], has_kafka: bool) -> Result<Self, String> {
        let mut container = Self { has_kafka, variables: std::env::vars_os().collect(), ..Self::default() };
        let separate = std::iter::once(false).chain(options.iter().map(|it| it == "--override"));
        for (option, is_value) in options.iter().zip(separate) {
            if let Some(setting) = option.strip_prefix("--override=").or(is_value.then_some(option.as_str()))
            {
                // The server reports a malformed option.
                let _ = container.overrides.set_override(setting);
            }
        }
        bitnami::read_variable_files(&mut container)?;
        if has_kafka {
            files::choose(&mut container)?;
        }
        container.merge()?;
        Ok(container)
    }

    /// Refuses files that would be ignored, and adds what the original images derive or have as a default.
    pub(crate) fn complete(&mut self) -> Result<(), String> {
        files::refuse_unread(self)?;
        if self.file.is_none() {
            bitnami::translate(self)?;
            self.open_listeners();
        }
        let dirs = data::choose(self)?;
        data::check_owner(self.setting("metadata.log.dir").unwrap_or(&dirs))?;
        if self.has_kafka {
            bitnami::link_mounted_files(self);
        }
        // A script may write a configuration file.
        init_scripts::run(self, files::refuse_unread)?;
        // A broker learns the id from its controllers, and a formatted node has one.
        let stored_id =
            data::cluster_id(&dirs).or_else(|| data::cluster_id(self.setting("metadata.log.dir")?));
        let is_new = self.has_kafka && stored_id.is_none() && self.setting("process.roles") != Some("broker");
        if self.setting("cluster.id").is_none() && (is_new || self.runs_kafka()) {
            self.variables
                .insert("CLUSTER_ID".into(), stored_id.as_deref().unwrap_or(DEFAULT_CLUSTER_ID).into());
        }
        self.merge()
    }

    /// Without a file, weir listens on loopback, which nothing outside a container can reach.
    fn open_listeners(&mut self) {
        if self.runs_kafka() || self.setting("listeners").is_some_and(|it| !it.is_empty()) {
            return;
        }
        match self
            .setting("advertised.listeners")
            .filter(|it| !it.is_empty())
            .map(environment::on_all_interfaces)
        {
            Some(listeners) => self.set("listeners", &listeners),
            None => self.set("advertised.listeners", "PLAINTEXT://localhost:9092"),
        }
    }

    pub(crate) fn setting(&self, property: &str) -> Option<&str> {
        settings::value(&self.settings, property)
    }

    pub(crate) fn file_path(&self) -> Option<&Path> {
        self.file.as_ref().map(|(path, _)| path.as_path())
    }

    /// Whether this is a controller-only node.
    pub(crate) fn runs_kafka(&self) -> bool {
        self.has_kafka && self.setting("process.roles") == Some("controller")
    }

    /// The value of a variable, unless it is empty.
    fn variable(&self, name: &str) -> Option<&str> {
        self.variables.get(&OsString::from(name))?.to_str().filter(|it| !it.is_empty())
    }

    /// Removes a variable, and returns it as [`Self::variable`] does.
    fn take(&mut self, name: &str) -> Option<String> {
        self.variables.remove(&OsString::from(name))?.into_string().ok().filter(|it| !it.is_empty())
    }

    fn set(&mut self, property: &str, value: &str) {
        self.variables.insert(variable_of(property).into(), escape(value).into());
        self.settings.insert(property, value, Origin::Override);
    }

    fn set_default(&mut self, property: &str, value: &str) {
        if self.setting(property).is_none() {
            self.set(property, value);
        }
    }

    fn select(&self, keep: impl Fn(&str, &str) -> bool) -> impl Iterator<Item = (OsString, OsString)> {
        let all = self.variables.clone().into_iter();
        all.filter(move |(name, value)| keep(&name.to_string_lossy(), &value.to_string_lossy()))
    }

    /// The mounted file with the variables appended. In apache/kafka they take precedence, whereas the server prefers a file.
    pub(crate) fn merged_file(&self) -> Result<Option<Vec<u8>>, String> {
        let Some((_, mut bytes)) = self.file.clone() else { return Ok(None) };
        for it in environment::read(self.select(is_appended), &PropertySet::new())?.0 {
            let written = self.variable(&it.name).filter(|_| !environment::is_secret_file(&it.name));
            let value = written.map_or_else(|| escape(&it.value), str::to_owned);
            bytes.extend_from_slice(format!("\n\n{}={value}\n", it.property).as_bytes());
        }
        Ok(Some(bytes))
    }

    /// All properties, as a file for Kafka.
    pub(crate) fn controller_file(&self) -> String {
        // Kafka refuses an empty list of advertised listeners, which Compose files give their controllers.
        let kept =
            self.settings.iter().filter(|(name, it)| *name != "advertised.listeners" || !it.value.is_empty());
        kept.map(|(name, it)| escape(name) + "=" + &escape(&it.value) + "\n").collect()
    }

    /// The environment of the node's process, without the variables that are in its file.
    pub(crate) fn remaining_variables(&self) -> impl Iterator<Item = (OsString, OsString)> {
        let (runs_kafka, has_file) = (self.runs_kafka(), self.file.is_some());
        // A config provider may read any variable.
        let references: Vec<_> =
            self.settings.iter().map(|(_, it)| it.value.clone()).filter(|it| it.contains("${")).collect();
        self.select(move |name, value| {
            let is_in_file = if runs_kafka {
                configured_property(name, value).is_some()
            } else {
                has_file && is_appended(name, value)
            };
            !is_in_file || references.iter().any(|it| it.contains(&format!(":{name}}}")))
        })
    }

    fn merge(&mut self) -> Result<(), String> {
        let mut settings = self.parse(&self.merged_file()?.unwrap_or_default())?;
        for (name, it) in self.overrides.iter() {
            settings.insert(name, &it.value, it.origin);
        }
        for it in environment::read(self.select(|_, _| true), &settings)?.0 {
            settings.insert(&it.property, &it.value, Origin::Override);
        }
        self.settings = settings;
        Ok(())
    }

    fn parse(&self, bytes: &[u8]) -> Result<PropertySet, String> {
        PropertySet::parse(bytes)
            .map_err(|error| format!("{}: {error}", self.file_path().unwrap_or(Path::new("")).display()))
    }
}

/// The property of a variable, unless the variable is for an image's scripts or for the JVM.
fn configured_property(name: &str, value: &str) -> Option<String> {
    let is_for_scripts = ["_OPTS", "_PORT", "CLUSTER_ID"].iter().any(|it| name.ends_with(it))
        || ["_LOG4J_", "KAFKA_JMX_", "KAFKA_MOUNTED_CONF_DIR"].iter().any(|it| name.contains(it));
    property_of(name, value).filter(|_| !is_for_scripts)
}

/// Whether apache/kafka appends this variable to a mounted file.
fn is_appended(name: &str, value: &str) -> bool {
    !name.starts_with(BITNAMI_PREFIX) && configured_property(name, value).is_some()
}

/// Writes `text` as a value in a properties file or a variable.
fn escape(text: &str) -> String {
    crate::providers::escaped(&text.replace('\\', "\\\\").replace('\n', "\\n").replace('\r', "\\r"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_derived_value_reaches_the_server_and_the_controller_unchanged() {
        let pieces = ["\\", "\n", "\r", "=", " ", "u", "é", "😀", "log.dirs=/x", "#", "\""];
        let mut random = weir_testkit::rng();
        for _ in 0..500 {
            let middle: String =
                (0..random.usize(..8)).map(|_| pieces[random.usize(..pieces.len())]).collect();
            let value = format!("<{middle}>");
            let mut container =
                Container { file: random.bool().then(Default::default), ..Container::default() };
            container.set("broker.rack", &value);
            container.merge().unwrap();
            let read = PropertySet::parse(container.controller_file().as_bytes()).unwrap();
            assert_eq!(
                Vec::from_iter(read.iter().map(|(name, it)| (name, &it.value))),
                [("broker.rack", &value)]
            );
        }
    }
}

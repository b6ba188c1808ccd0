//! Merges the sources of a server's properties and validates the result.

use std::cell::RefCell;
use std::io;
use std::path::Path;
use std::sync::Arc;

use weir_metadata::properties::combined::is_combined;
use weir_metadata::properties::{
    BrokerConfig, Loaded, Note, NoteLevel, Origin, PropertySet, Release, StartErrors, keys,
};

use super::environment::{self, Variable};
use super::{Failure, PropertyArguments, file_defaults, stored, volumes};
use crate::providers::{FileResolver, Providers};

impl PropertyArguments {
    /// Reads and validates the properties. Also returns what became of each environment variable.
    pub(crate) fn load(&self) -> Result<(Loaded, Vec<Note>), String> {
        let (loaded, notes, _) = self.load_for_server().map_err(|failure| failure.reason)?;
        Ok((loaded, notes))
    }

    /// As [`Self::load`], and also returns the properties as [`Self::written`] does.
    pub(crate) fn load_for_server(&self) -> Result<(Loaded, Vec<Note>, PropertySet), Failure> {
        let (mut explicit, mut variables, mut notes) = self.sources().map_err(Failure::misconfiguration)?;
        let written = merged(&explicit, &variables);
        notes.extend(super::older_paths::keep(&mut explicit));
        let resolver = RefCell::default();
        if !variables.is_empty() {
            notes.extend(
                stored::stay_on_default(&self.default_log_dir(), &mut variables)
                    .map_err(Failure::misconfiguration)?,
            );
            let with = |some: &[Variable]| Some(self.validate(&explicit, some, &resolver).ok()?.config);
            notes.extend(stored::protect_first_release(&mut variables, with));
        }
        let mut loaded = self.validate(&explicit, &variables, &resolver)?;
        if let Some(index) = variables.iter().position(|variable| variable.property == keys::CLUSTER_ID.name)
            && let Some(warning) = stored::check_cluster_id(&loaded.config, &variables[index])
        {
            variables.remove(index);
            loaded = self.validate(&explicit, &variables, &resolver)?;
            notes.push(warning);
        }
        if let Some(bytes) = self.default_budget {
            loaded.config = loaded.config.with_defaults(&[(keys::MEMORY_BUDGET_BYTES.name, bytes)]);
        }
        notes.extend(stored::warn_of_unused_directories(
            &loaded.config,
            &self.other_log_dirs(&explicit, &variables),
        ));
        let sets_log_dirs = environment::written_as(&explicit, keys::LOG_DIRS.name).is_some()
            || variables.iter().any(Variable::sets_log_dirs);
        if !sets_log_dirs {
            notes.extend(volumes::unused(&loaded.config.log_dirs().join(",")));
        }
        notes.extend(variables.iter().map(|variable| Note {
            level: NoteLevel::Info,
            property: variable.property.clone(),
            text: format!("set by the environment variable {}", variable.name),
        }));
        Ok((loaded, notes, written))
    }

    /// Reads the properties as they are written, without defaults, config providers or validation.
    pub(crate) fn written(&self) -> Result<PropertySet, String> {
        self.sources().map(|(explicit, variables, _)| merged(&explicit, &variables))
    }

    /// Reads the file with the overrides, and the environment variables with the notes about them.
    fn sources(&self) -> Result<(PropertySet, Vec<Variable>, Vec<Note>), String> {
        let mut explicit = self.file().map(read).transpose()?.unwrap_or_default();
        self.set_overrides(&mut explicit)?;
        let (variables, notes) = environment::read(self.variables(), &explicit)?;
        Ok((explicit, variables, notes))
    }

    /// Whether Kafka would run these properties in ZooKeeper mode, however invalid they are for weir.
    pub(crate) fn is_in_zookeeper_mode(&self) -> bool {
        let mut written = self.file().and_then(|path| read(path).ok()).unwrap_or_default();
        let variables =
            self.set_overrides(&mut written).and_then(|()| environment::read(self.variables(), &written));
        for variable in variables.unwrap_or_default().0 {
            written.insert(&variable.property, &variable.value, Origin::Override);
        }
        let is_set = |name| written.get(name).is_some_and(|it| !it.value.trim().is_empty());
        is_set(keys::ZOOKEEPER_CONNECT.name) && !is_set(keys::PROCESS_ROLES.name)
    }

    fn set_overrides(&self, properties: &mut PropertySet) -> Result<(), String> {
        self.overrides().iter().try_for_each(|setting| {
            properties.set_override(setting).map_err(|error| format!("--override {setting}: {error}"))
        })
    }

    /// Returns other directories in which a server with these environment variables may have stored its data, each with the
    /// reason to look there.
    fn other_log_dirs(&self, explicit: &PropertySet, applied: &[Variable]) -> Vec<(String, String)> {
        let mut dirs = environment::log_dirs(self.variables());
        if applied.iter().any(Variable::sets_log_dirs) {
            let defaults = [self.default_log_dir(), file_defaults::own_log_dir()];
            dirs.extend(defaults.map(|dir| (dir, "the default log directory".to_owned())));
        } else if !applied.is_empty() && environment::written_as(explicit, keys::LOG_DIRS.name).is_none() {
            dirs.extend(stored::IMAGE_DIRS.map(|dir| (dir.to_owned(), "a Kafka image's default".to_owned())));
        }
        dirs
    }

    /// The data directory that the first release used if `log.dirs` was not set.
    fn default_log_dir(&self) -> String {
        self.file().map_or_else(file_defaults::own_log_dir, |_| file_defaults::kafkas_log_dir().to_owned())
    }

    fn validate(
        &self,
        explicit: &PropertySet,
        variables: &[Variable],
        resolver: &RefCell<FileResolver>,
    ) -> Result<Loaded, Failure> {
        let mut properties = merged(explicit, variables);
        let mut of_defaults = Vec::new();
        match self.file() {
            Some(file) => {
                of_defaults = file_defaults::add(&mut properties, file).map_err(Failure::misconfiguration)?
            }
            None => add_embedded(&mut properties),
        }
        let quoted: Vec<String> = (properties.iter().filter(|(_, setting)| is_quoted(setting.value.trim())))
            .map(|(name, _)| name.to_owned())
            .collect();
        let with_sources = |errors: String| {
            let is_named =
                |name: &str| errors.split([' ', '\n', '=', ':', ',', ';']).any(|word| word == name);
            let sources = (variables.iter().filter(|it| is_named(&it.property)))
                .map(|it| format!("\n{} is set by the environment variable {}", it.property, it.name));
            let quotes = (quoted.iter().find(|name| is_named(name)))
                .map(|name| format!("\nquotes are part of a value, as in {name}: remove them"));
            let hints: String = sources.chain(quotes).collect();
            errors + &hints
        };
        resolver.borrow_mut().resolve(&mut properties).map_err(
            |Failure { reason, is_misconfiguration }| Failure {
                reason: with_sources(reason),
                is_misconfiguration,
            },
        )?;
        let mut loaded = for_their_release(&properties)
            .map_err(|errors| errors.to_string())
            .and_then(|loaded| {
                let level = loaded.config.get(keys::LOGGING_LEVEL);
                level.as_deref().map(crate::logging::check_property).transpose().map(|_| loaded)
            })
            .map_err(|errors| Failure::misconfiguration(with_sources(properties.hide(&errors))))?;
        loaded.config = loaded.config.with_providers(Arc::new(Providers::new(properties.clone())));
        loaded.notes.iter_mut().for_each(|note| note.text = properties.hide(&note.text));
        loaded.notes.append(&mut of_defaults);
        Ok(loaded)
    }
}

fn merged(explicit: &PropertySet, variables: &[Variable]) -> PropertySet {
    let mut properties = explicit.clone();
    for variable in variables {
        properties.insert(&variable.property, &variable.value, Origin::Override);
    }
    properties
}

/// Validates the properties by Kafka 4's rules, and by Kafka 3.9's if that fails and the node may follow 3.9. The server
/// validates them again once it has the current metadata.
fn for_their_release(properties: &PropertySet) -> Result<Loaded, StartErrors> {
    BrokerConfig::from_properties(properties).or_else(|errors| {
        let Ok(mut loaded) = BrokerConfig::from_properties(&properties.with_release(Release::Kafka3_9))
        else {
            return Err(errors);
        };
        match weir_broker::takeover::stored_release(&loaded.config) {
            Some(Release::Kafka3_9) => Ok(loaded),
            None if loaded.config.is_cluster_member() => {
                loaded.notes.extend(errors.0.iter().map(|error| Note {
                    level: NoteLevel::Warning,
                    property: keys::PROCESS_ROLES.name.to_owned(),
                    text: format!(
                        "this broker can join only a cluster of Kafka 3.9, because Kafka 4 reports: {error}"
                    ),
                }));
                Ok(loaded)
            }
            _ => Err(errors),
        }
    })
}

fn is_quoted(value: &str) -> bool {
    ['"', '\''].into_iter().any(|quote| value.starts_with(quote) && value.ends_with(quote))
}

fn add_embedded(properties: &mut PropertySet) {
    let is_member = properties.get(keys::PROCESS_ROLES.name).is_some_and(|it| it.value.trim() == "broker")
        || is_combined(properties);
    for (name, setting) in PropertySet::embedded().iter() {
        // A cluster member keeps Kafka's defaults for these. With one replica, losing one broker would lose groups' offsets.
        let is_for_one_node =
            [keys::OFFSETS_TOPIC_REPLICATION_FACTOR.name, keys::GROUP_INITIAL_REBALANCE_DELAY_MS.name]
                .contains(&name);
        if environment::written_as(properties, name).is_none() && !(is_member && is_for_one_node) {
            properties.insert(name, &setting.value, setting.origin);
        }
    }
}

fn read(path: &Path) -> Result<PropertySet, String> {
    let shown = path.display().to_string();
    let bytes = std::fs::read(path).map_err(|error| match (error.kind(), shown.split_once('=')) {
        // The error message does not repeat the property's value, which may be a password.
        (io::ErrorKind::NotFound, Some((name, _))) if !name.contains('/') => {
            format!("{name}=... is not a file; to set a property, write --override {name}=...")
        }
        (io::ErrorKind::IsADirectory, _) => format!(
            "cannot read {shown}: it is a directory; name a properties file, or write --override log.dirs={shown}"
        ),
        _ => format!("cannot read {shown}: {error}"),
    })?;
    let mut properties = PropertySet::parse(&bytes).map_err(|error| format!("{shown}: {error}"))?;
    super::older_paths::keep_store(&mut properties, &bytes);
    Ok(properties)
}

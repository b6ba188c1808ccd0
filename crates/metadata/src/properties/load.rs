//! Builds a [`BrokerConfig`] from the written properties, and runs every check of startup on it.

use std::fmt;

use super::broker_config::BrokerConfig;
use super::file::PropertySet;
use super::listeners::{ListenerProperties, Listeners};
use super::note::{Note, NoteLevel, note};
use super::per_listener::is_listener_override;
use super::table::{Change, Handling, Scope, index_of, is_dynamic_only, lookup, properties};
use super::unhonoured::unknown;
use super::value::Value;
use super::{check, keys};
use crate::MetadataError;

/// All errors in the properties that prevent startup, so that the operator can fix them in one pass.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StartErrors(pub Vec<MetadataError>);

impl fmt::Display for StartErrors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, error) in self.0.iter().enumerate() {
            let separator = if index == 0 { "" } else { "\n" };
            write!(f, "{separator}{error}")?;
        }
        Ok(())
    }
}

impl std::error::Error for StartErrors {}

/// A validated broker configuration, with the notes about it that are printed at startup.
#[derive(Debug, Clone)]
pub struct Loaded {
    /// The validated broker configuration.
    pub config: BrokerConfig,
    /// The notes to print at startup, in the order of the properties that they concern.
    pub notes: Vec<Note>,
}

impl BrokerConfig {
    /// The configuration for a startup without a file.
    ///
    /// # Errors
    /// None in practice: a test checks the embedded settings against the table.
    pub fn embedded() -> Result<Loaded, StartErrors> {
        Self::from_properties(&PropertySet::embedded())
    }

    /// Checks and resolves the settings of a file and its overrides.
    ///
    /// # Errors
    /// All invalid values, conflicts and unsupported settings.
    pub fn from_properties(written: &PropertySet) -> Result<Loaded, StartErrors> {
        let given = written;
        let written = &with_both_ids(given);
        let mut errors = Vec::new();
        // Report an invalid id only once, although it was copied between `node.id` and `broker.id`.
        let mut copied_errors = Vec::new();
        let mut notes = Vec::new();
        for (name, line) in written.repeated() {
            notes.push(note(
                NoteLevel::Warning,
                name,
                format!("set again on line {line}; the last value is used"),
            ));
        }
        let release = written.release();
        let mut values: Vec<Option<Value>> = properties().iter().map(|row| release.default_of(row)).collect();
        for (name, setting) in written.iter() {
            match index_of(Scope::Broker, name).filter(|_| !is_dynamic_only(name)) {
                Some(index) => match release.parse(&properties()[index], &setting.value) {
                    Ok(value) => values[index] = Some(value),
                    Err(error) if given.get(name).is_none() => copied_errors.push(error),
                    Err(error) => errors.push(error),
                },
                None if is_listener_override(name) => {}
                None if super::authorization::is_of_the_authorizer(name) => {}
                None => notes.push(unknown(name, &setting.value)),
            }
        }
        if !errors.iter().any(check::is_node_id_error) {
            errors.append(&mut copied_errors);
        }
        let get =
            |name: &str| index_of(Scope::Broker, name).and_then(|index| values.get(index).cloned().flatten());
        let list = |name: &str| match get(name) {
            Some(Value::List(list)) => Some(list),
            _ => None,
        };
        let text = |name: &str| match get(name) {
            Some(Value::String(text)) => Some(text),
            _ => None,
        };
        let listeners = Listeners::resolve(&ListenerProperties {
            listeners: &list("listeners").unwrap_or_default(),
            advertised: list("advertised.listeners").filter(|list| !list.is_empty()).as_deref(),
            protocol_map: &text("listener.security.protocol.map").unwrap_or_default(),
            controller_names: &list("controller.listener.names").unwrap_or_default(),
            inter_broker_name: text("inter.broker.listener.name").filter(|name| !name.is_empty()).as_deref(),
            inter_broker_protocol: &text("security.inter.broker.protocol").unwrap_or_default(),
            written,
        });
        let is_broker = list("process.roles")
            .is_none_or(|roles| roles.is_empty() || roles.iter().any(|role| role == "broker"));
        let listeners = match listeners {
            Ok(listeners) => listeners,
            Err(more) => {
                // For a controller's properties file, report the unsupported role instead of the broker settings that it
                // lacks.
                if is_broker {
                    errors.extend(more);
                }
                // Use placeholder listeners so that the other checks can run. They are never bound, because errors were
                // already found.
                Listeners {
                    bind: vec![],
                    advertised: vec![],
                    controller: vec![],
                    inter_broker: String::new(),
                }
            }
        };
        let config = Self::new(written.clone(), values, listeners);
        check::check(&config, &mut errors, &mut notes);
        errors.extend(config.check_metadata_segments().err());
        notes.extend(super::unhonoured::reporters(&config));
        for (name, setting) in written.iter() {
            if let Some(row) = lookup(Scope::Broker, name)
                && row.handling != Handling::Served
                && !notes.iter().any(|note| note.property == name)
            {
                // Do not warn about a property whose purpose weir fulfils by another mechanism.
                let is_lost = row.handling == Handling::Nothing
                    && row.change != Change::ReadOnly
                    && config.unhonoured_property(name, &setting.value).is_some();
                let level = if is_lost { NoteLevel::Warning } else { NoteLevel::Info };
                notes.push(note(level, name, row.text.to_owned()));
            }
        }
        if errors.is_empty() {
            notes.sort_by(|a, b| b.level.cmp(&a.level).then_with(|| a.property.cmp(&b.property)));
            Ok(Loaded { config, notes })
        } else {
            Err(StartErrors(errors))
        }
    }

    /// Checks `metadata.log.segment.bytes` against `metadata.log.segment.min.bytes`, which holds its lower bound in Kafka
    /// 3.9.
    fn check_metadata_segments(&self) -> Result<(), MetadataError> {
        const MIN: &str = "metadata.log.segment.min.bytes";
        let key = keys::METADATA_LOG_SEGMENT_BYTES;
        let bytes = self.get(key);
        match (self.value(MIN), lookup(Scope::Broker, key.name)) {
            (Some(Value::Int(min)), Some(row)) if bytes < *min => row.parse(&bytes.to_string()).map(drop),
            _ => Ok(()),
        }
    }
}

/// `broker.id` is the older name of `node.id`: where one is written the other has its value, as in Kafka.
fn with_both_ids(written: &PropertySet) -> PropertySet {
    let mut both = written.clone();
    let (node, broker) = (keys::NODE_ID.name, keys::BROKER_ID.name);
    match (written.get(node), written.get(broker)) {
        (Some(id), None) => both.insert(broker, &id.value, id.origin),
        (None, Some(id)) => both.insert(node, &id.value, id.origin),
        _ => {}
    }
    both
}

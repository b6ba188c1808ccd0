//! What `execute --throttle` notes in the plan's file: the throttles that it sets, each with the value that it replaces.
//!
//! The cluster does not record who has set a throttle, and a permanent one can have the same form as that of a move. Kafka's tool
//! ignores the field.

use std::collections::BTreeMap;
use std::io::Write;
use std::path::Path;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::throttled::Brokers;

pub(super) const FIELD: &str = "replaced_throttles";

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Marks {
    /// The earlier sources and destinations of each throttled partition, by topic and index.
    pub(super) replicas: BTreeMap<String, BTreeMap<i32, [Brokers; 2]>>,
    /// The earlier rates of each throttled broker, by config name.
    pub(super) rates: BTreeMap<i32, BTreeMap<String, String>>,
}

impl Marks {
    pub(super) fn of(&self, topic: &str, partition: i32) -> Option<&[Brokers; 2]> {
        self.replicas.get(topic)?.get(&partition)
    }

    /// Replaces the marks in the plan at `path`, whole or not at all.
    pub(super) fn store(&self, path: &Path) -> Result<(), Box<dyn std::error::Error>> {
        let path = path.canonicalize()?;
        let metadata = path.metadata()?;
        if !metadata.is_file() || metadata.permissions().readonly() {
            return Err("it is not a writable file".into());
        }
        let mut document: Map<String, Value> = serde_json::from_str(&super::plan::text(&path)?)?;
        document.remove(FIELD);
        if *self != Self::default() {
            document.insert(FIELD.to_owned(), serde_json::to_value(self)?);
        }
        // One line for each partition, as `generate` prints them.
        let text =
            Value::from(document).to_string().replace(r#"[{""#, "[\n{\"").replace(r#"},{""#, "},\n{\"");
        let mut file = tempfile::NamedTempFile::new_in(path.parent().unwrap_or(&path))?;
        writeln!(file, "{text}")?;
        file.as_file().set_permissions(metadata.permissions())?;
        file.as_file().sync_all()?;
        file.persist(&path)?;
        Ok(())
    }
}

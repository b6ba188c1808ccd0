//! A fix as data: the settings that it changes, and its predicted result. No code reads a fix back from its text.

use serde_json::{Value, json};

use super::{Language, Remedy, Text};

pub(crate) const HEAP: &str = "-Xmx";
pub(crate) const DIRECT: &str = "-XX:MaxDirectMemorySize";
pub(crate) const CACHE_CAP: &str = "jdk.nio.maxCachedBufferSize";
pub(crate) const CONTAINER: &str = "container";
/// The bound that a library gets for its native memory.
pub(crate) const NATIVE: &str = "native";
/// The subjects of the advice to collect evidence.
pub(crate) const CAPTURE: &str = "capture";
pub(crate) const DUMP: &str = "dump";

/// The new value of a setting, or only its direction if the evidence lacks a figure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum To {
    Value(u64),
    Lower,
    Higher,
}

/// The use and the limit of a row of the memory table after a fix.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Prediction {
    pub(crate) area: &'static str,
    pub(crate) used_bytes: u64,
    pub(crate) limit_bytes: u64,
}

/// A [`Remedy`] with its data.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Fix {
    pub(crate) action: Text,
    pub(crate) frees_bytes: Option<u64>,
    pub(crate) needs_restart: bool,
    pub(crate) caution: Option<Text>,
    /// Fixes with the same subject are duplicates. By default it is the first setting that the fix changes.
    pub(crate) subject: Option<&'static str>,
    pub(crate) changes: Vec<(&'static str, To)>,
    /// The prefix that the settings need in the process's configuration, such as `consumer.` in a Connect worker.
    pub(crate) prefix: &'static str,
    pub(crate) prediction: Option<Prediction>,
    /// The fix rejects requests that the broker accepts now, so its caution belongs on the first screen.
    pub(crate) rejects_traffic: bool,
}

impl Fix {
    pub(crate) fn new(action: Text, needs_restart: bool) -> Self {
        Self {
            action,
            frees_bytes: None,
            needs_restart,
            caution: None,
            subject: None,
            changes: Vec::new(),
            prefix: "",
            prediction: None,
            rejects_traffic: false,
        }
    }

    pub(crate) fn frees(self, bytes: Option<u64>) -> Self {
        Self { frees_bytes: bytes.filter(|bytes| *bytes > 0), ..self }
    }

    pub(crate) fn caution(self, caution: Text) -> Self {
        Self { caution: Some(caution), ..self }
    }

    pub(crate) fn about(self, subject: &'static str) -> Self {
        Self { subject: self.subject.or(Some(subject)), ..self }
    }

    pub(crate) fn moves(mut self, setting: &'static str, to: To) -> Self {
        self.changes.push((setting, to));
        self.about(setting)
    }

    pub(crate) fn sets(self, setting: &'static str, value: u64) -> Self {
        self.moves(setting, To::Value(value))
    }

    pub(crate) fn change(&self, setting: &str) -> Option<To> {
        self.changes.iter().find(|(name, _)| *name == setting).map(|(_, to)| *to)
    }

    pub(crate) fn value(&self, setting: &str) -> Option<u64> {
        if let To::Value(value) = self.change(setting)? { Some(value) } else { None }
    }

    pub(super) fn remedy(&self) -> Remedy {
        let Self { action, frees_bytes, needs_restart, caution, .. } = self.clone();
        Remedy { action, frees_bytes, needs_restart, caution }
    }
}

/// The data behind the remedies of a diagnosis. [`Remedy`] is a released struct, so it cannot have more fields.
#[derive(Debug, Default)]
pub(crate) struct Fixes(pub(crate) Vec<Fix>);

impl Fixes {
    pub(crate) fn of(&self, remedy: &Remedy) -> Option<&Fix> {
        self.0.iter().find(|fix| fix.remedy() == *remedy)
    }

    pub(crate) fn subject<'a>(&self, remedy: &'a Remedy) -> &'a str {
        self.of(remedy).and_then(|fix| fix.subject).unwrap_or(&remedy.action.en)
    }

    pub(crate) fn rejects_traffic(&self, remedy: &Remedy) -> bool {
        self.of(remedy).is_some_and(|fix| fix.rejects_traffic)
    }

    pub(crate) fn json(&self, remedy: &Remedy, language: Language) -> Value {
        let mut json = remedy.to_json(language);
        if let Some(fix) = self.of(remedy) {
            json["changes"] = fix
                .changes
                .iter()
                .map(
                    |(name, _)| json!({"setting": format!("{}{name}", fix.prefix), "value": fix.value(name)}),
                )
                .collect();
            let fields = |it: Prediction| json!({"area": it.area, "used_bytes": it.used_bytes, "limit_bytes": it.limit_bytes});
            json["predicted"] = fix.prediction.map(fields).into();
        }
        json
    }
}

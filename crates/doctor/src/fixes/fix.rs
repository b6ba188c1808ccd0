//! A fix as data: the settings that it changes, and its predicted result. No code reads a fix back from its text.

use serde_json::{Value, json};

use crate::language::{Language, Text};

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

/// The use and the limit of the heap after a fix.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Prediction {
    pub(crate) used_bytes: u64,
    pub(crate) limit_bytes: u64,
}

/// A recommended fix.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fix {
    pub action: Text,
    /// The most bytes that the fix frees, if that can be computed. Only a collection, the agent's attach and the end of a thread
    /// free a buffer.
    pub frees_bytes: Option<u64>,
    /// An estimate of the bytes that a limit keeps from being cached again. It only orders the fixes: the JDK and Kafka read
    /// such a limit at startup, and a cached buffer never shrinks.
    pub(crate) avoids_bytes: Option<u64>,
    pub needs_restart: bool,
    /// The fix's limitations or risks.
    pub(crate) caution: Option<Text>,
    /// Fixes with the same subject are duplicates. By default it is the first setting that the fix changes.
    pub(crate) subject: Option<&'static str>,
    pub(crate) changes: Vec<(&'static str, To)>,
    /// The prefixes that settings of clients need in the process's configuration, such as `consumer.` in a Connect worker.
    pub(crate) prefixes: Vec<(&'static str, String)>,
    /// The address of a public source, or nothing.
    pub(crate) source: &'static str,
    pub(crate) prediction: Option<Prediction>,
    /// The fix rejects requests that the broker accepts now, so its caution belongs on the first screen.
    pub(crate) rejects_traffic: bool,
}

impl Fix {
    pub(crate) fn new(action: Text, needs_restart: bool) -> Self {
        Self {
            action,
            frees_bytes: None,
            avoids_bytes: None,
            needs_restart,
            caution: None,
            subject: None,
            changes: Vec::new(),
            prefixes: Vec::new(),
            source: "",
            prediction: None,
            rejects_traffic: false,
        }
    }

    pub(crate) fn frees(self, bytes: Option<u64>) -> Self {
        Self { frees_bytes: bytes.filter(|bytes| *bytes > 0), ..self }
    }

    pub(crate) fn avoids(self, bytes: Option<u64>) -> Self {
        Self { avoids_bytes: bytes.filter(|bytes| *bytes > 0), ..self }
    }

    /// The figure by which fixes are ordered.
    pub(crate) fn effect_bytes(&self) -> Option<u64> {
        self.frees_bytes.or(self.avoids_bytes)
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

    /// The fix that makes the changes of both.
    pub(crate) fn and(mut self, other: Self) -> Self {
        self.action = Text::join([&self.action, &other.action], ", and ", "，并");
        self.caution = self
            .caution
            .into_iter()
            .chain(other.caution)
            .reduce(|one, next| Text::join([&one, &next], "; ", "；"));
        self.needs_restart |= other.needs_restart;
        self.changes.extend(other.changes);
        self.prefixes.extend(other.prefixes);
        self
    }

    /// Each changed setting under its whole key, with its value.
    fn keys(&self) -> Vec<(String, Option<u64>)> {
        let mut keys = Vec::new();
        for (name, _) in &self.changes {
            let mut prefixes: Vec<_> =
                self.prefixes.iter().filter(|(of, _)| of == name).map(|(_, it)| it.as_str()).collect();
            prefixes.resize(prefixes.len().max(1), "");
            keys.extend(prefixes.into_iter().map(|prefix| (format!("{prefix}{name}"), self.value(name))));
        }
        keys
    }

    pub(crate) fn change(&self, setting: &str) -> Option<To> {
        self.changes.iter().find(|(name, _)| *name == setting).map(|(_, to)| *to)
    }

    pub(crate) fn value(&self, setting: &str) -> Option<u64> {
        if let To::Value(value) = self.change(setting)? { Some(value) } else { None }
    }

    /// What duplicates of this fix have in common.
    pub(crate) fn key(&self) -> &str {
        self.subject.unwrap_or(&self.action.en)
    }

    pub(crate) fn to_json(&self, language: Language) -> Value {
        let changes = self.keys().into_iter().map(|(key, value)| json!({"setting": key, "value": value}));
        let predicted = |it: Prediction| json!({"area": "heap", "used_bytes": it.used_bytes, "limit_bytes": it.limit_bytes});
        json!({
            "action": self.action.get(language),
            "frees_bytes": self.frees_bytes,
            "needs_restart": self.needs_restart,
            "caution": self.caution.as_ref().map(|caution| caution.get(language)),
            "changes": changes.collect::<Vec<_>>(),
            "source": Some(self.source).filter(|source| !source.is_empty()),
            "predicted": self.prediction.map(predicted),
        })
    }
}

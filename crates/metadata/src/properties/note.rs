//! Remarks on a property that are not errors.

use std::fmt;

/// The severity of a startup message about a property.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum NoteLevel {
    /// Information that needs no action.
    Info,
    /// The setting probably does not do what the operator intended.
    Warning,
}

/// A message about a property at startup that is not an error.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Note {
    /// The note's severity.
    pub level: NoteLevel,
    /// The name of the property that the note is about, as it was written.
    pub property: String,
    /// The message for the operator.
    pub text: String,
}

impl fmt::Display for Note {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.property, self.text)
    }
}

pub(super) fn note(level: NoteLevel, property: &str, text: String) -> Note {
    Note { level, property: property.to_owned(), text }
}

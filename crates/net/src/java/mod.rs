//! Handles text as Java does where that decides a user's identity and Rust would differ, and reads the options of the JVM
//! that weir replaces.

mod options;
mod pattern;
mod revocation;
mod syntax;

pub(crate) use options::JvmOptions;
pub use options::jvm_property;
pub(crate) use pattern::{Pattern, PatternError, Replacement};
pub(crate) use revocation::Revocation;

/// Trims as Java's `String.trim` does. Rust's `trim` also removes Unicode white space, which could make two different names
/// equal.
pub(crate) fn trim(text: &str) -> &str {
    text.trim_matches(|c| c <= ' ')
}

//! Java's meaning of the text that decides an identity, where Rust's differs, and the options of the JVM that weir replaces.

mod options;
mod pattern;
mod revocation;
mod syntax;

pub(crate) use options::JvmOptions;
pub use options::jvm_property;
pub(crate) use pattern::{Pattern, PatternError, Replacement};
pub(crate) use revocation::Revocation;

/// Java's `String.trim`. Rust's also removes Unicode's white space, and so makes two names one.
pub(crate) fn trim(text: &str) -> &str {
    text.trim_matches(|c| c <= ' ')
}

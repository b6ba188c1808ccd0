//! Parses the text of a property. Input is untrusted.

use std::time::Duration;

use crate::IsolationLevel;

/// A type that a property can have. The error says what is expected.
pub(crate) trait Value: Sized {
    fn parse(text: &str) -> Result<Self, String>;
}

/// Looks `text` up among the names in `choices`, ignoring case, and returns the matching value. The error lists the valid
/// names.
pub(crate) fn one_of<T: Clone>(text: &str, choices: &[(&str, T)]) -> Result<T, String> {
    match choices.iter().find(|(name, _)| name.eq_ignore_ascii_case(text)) {
        Some((_, value)) => Ok(value.clone()),
        None => {
            Err(format!("one of {}", choices.iter().map(|(name, _)| *name).collect::<Vec<_>>().join(", ")))
        }
    }
}

impl Value for String {
    fn parse(text: &str) -> Result<Self, String> {
        Ok(text.to_owned())
    }
}

impl Value for bool {
    fn parse(text: &str) -> Result<Self, String> {
        one_of(text, &[("true", true), ("false", false)])
    }
}

/// Parses a property that is a count.
impl Value for u32 {
    fn parse(text: &str) -> Result<Self, String> {
        text.parse().map_err(|_| format!("a whole number from 0 to {}", u32::MAX))
    }
}

impl Value for i32 {
    fn parse(text: &str) -> Result<Self, String> {
        text.parse().map_err(|_| "a whole number".to_owned())
    }
}

/// Parses a property that is a size in bytes.
impl Value for usize {
    fn parse(text: &str) -> Result<Self, String> {
        weir_budget::parse_size(text)
            .and_then(|bytes| isize::try_from(bytes).ok())
            .map(isize::cast_unsigned)
            .ok_or_else(|| "a whole number of bytes, KiB, MiB or GiB, such as 16MiB".to_owned())
    }
}

/// Parses a duration in milliseconds. Values above the protocol's limit of about 24 days, such as Java's `Long.MAX_VALUE`,
/// are capped at that limit.
impl Value for Duration {
    fn parse(text: &str) -> Result<Self, String> {
        let ms: u64 = text.parse().map_err(|_| "a whole number of milliseconds".to_owned())?;
        Ok(Duration::from_millis(ms.min(i32::MAX as u64)))
    }
}

/// Parses an optional property; the empty text is `None`.
impl<T: Value> Value for Option<T> {
    fn parse(text: &str) -> Result<Self, String> {
        (!text.is_empty()).then(|| T::parse(text)).transpose()
    }
}

/// Parses a list-valued property from comma-separated items, ignoring empty ones.
impl<T: Value> Value for Vec<T> {
    fn parse(text: &str) -> Result<Self, String> {
        text.split(',').map(str::trim).filter(|item| !item.is_empty()).map(T::parse).collect()
    }
}

impl Value for IsolationLevel {
    fn parse(text: &str) -> Result<Self, String> {
        one_of(text, &[("read_uncommitted", Self::ReadUncommitted), ("read_committed", Self::ReadCommitted)])
    }
}

//! The settings for a plan: a file's, plus what-if overrides. A misspelt override is rejected, because it would change
//! nothing and its result would still be believed.

use weir_metadata::properties::{PropertyType, Scope, lookup, nearest};

use crate::evidence::ServerProperties;

/// The JVM system property that limits the size of the direct buffers that threads cache.
const MAX_CACHED_BUFFER: &str = "jdk.nio.maxCachedBufferSize";

/// A JVM broker's settings with the user's overrides applied, for a what-if memory estimate.
#[derive(Debug, Clone, Default)]
pub struct WhatIf {
    /// The JVM broker's properties, including the user's overrides.
    pub properties: ServerProperties,
    /// `-Djdk.nio.maxCachedBufferSize` in bytes.
    pub max_cached_buffer_bytes: Option<u64>,
}

impl WhatIf {
    /// Sets a property of the broker, or `jdk.nio.maxCachedBufferSize`.
    ///
    /// # Errors
    /// A sentence that names the value and the accepted values.
    pub fn set(&mut self, setting: &str) -> Result<(), String> {
        let Some((name, value)) = setting.split_once('=').map(|(name, value)| (name.trim(), value.trim()))
        else {
            return Err("expected KEY=VALUE".into());
        };
        if name == MAX_CACHED_BUFFER {
            let bytes = value.parse::<i64>().ok().and_then(|bytes| u64::try_from(bytes).ok());
            let ignored = || format!("the JDK accepts only plain digits and ignores {value}");
            self.max_cached_buffer_bytes = Some(bytes.ok_or_else(ignored)?);
            return Ok(());
        }
        if name.eq_ignore_ascii_case(MAX_CACHED_BUFFER) || name.starts_with("jdk.") {
            return Err(format!("the JDK ignores {name}; the exact name is {MAX_CACHED_BUFFER}"));
        }
        let of_listener = name.strip_prefix("listener.name.").and_then(|rest| rest.split_once('.'));
        let plain = of_listener.map_or(name, |(_, plain)| plain);
        match lookup(Scope::Broker, plain) {
            Some(row) if row.own => {
                return Err(format!("{name} is a weir property, which a JVM broker does not support"));
            }
            Some(row) => {
                row.parse(value).map_err(|error| error.to_string())?;
                if matches!(row.kind, PropertyType::Int | PropertyType::Long | PropertyType::Short)
                    && value.ends_with(|c: char| c.is_ascii_alphabetic())
                {
                    return Err(format!("Kafka does not accept units: use plain digits instead of {value}"));
                }
            }
            // Accept unknown per-listener properties, because the table of Kafka's properties lacks the settings of SASL
            // mechanisms.
            None if of_listener.is_some() => {}
            None => {
                let near = nearest(Scope::Broker, plain).map(|near| format!("; did you mean {near}?"));
                return Err(format!("{name} is not a Kafka property{}", near.unwrap_or_default()));
            }
        }
        self.properties.settings.set_override(&format!("{name}={value}")).map_err(|error| error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_what_if_takes_effect_or_is_refused() {
        let mut what_if = WhatIf::default();
        for setting in [
            "num.network.threads=80",
            "listener.name.a.num.network.threads=9",
            "jdk.nio.maxCachedBufferSize=0",
        ] {
            assert_eq!(what_if.set(setting), Ok(()), "{setting}");
        }
        assert_eq!(what_if.properties.number("num.network.threads").value, 80);
        assert_eq!(what_if.properties.listener_number("A", "num.network.threads").value, 9);
        assert_eq!(what_if.max_cached_buffer_bytes, Some(0));
        for (setting, reason) in [
            ("num.network.threads=abc", "invalid value abc for num.network.threads"),
            ("num.network.threads=-5", "must be at least 1"),
            ("num.network.threads=99999999999", "99999999999"),
            ("listener.name.a.num.network.threads=x", "invalid value x"),
            ("socket.request.max.bytes=1MiB", "does not accept units"),
            ("num.netwrk.threads=9", "did you mean num.network.threads?"),
            ("nothing.like.it=9", "is not a Kafka property"),
            ("memory.budget.bytes=64MiB", "is a weir property"),
            ("jdk.nio.maxCachedBufferSize=1m", "ignores 1m"),
            ("jdk.nio.maxCachedBuffersize=1048576", "the exact name is jdk.nio.maxCachedBufferSize"),
            ("nothing", "KEY=VALUE"),
        ] {
            let refused = what_if.set(setting).unwrap_err();
            assert!(refused.contains(reason), "{setting}: {refused}");
        }
        assert_eq!(what_if.properties.number("num.network.threads").value, 80);
    }
}

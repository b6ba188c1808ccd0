//! Lists the inputs of a JVM memory plan that the broker's settings do not supply: defaults that are assumed, and values
//! that cannot be parsed.
//!
//! Assumed defaults are listed next to the verdict. A file that sets `remote.log.reader.threads` but not
//! `remote.log.storage.system.enable` is treated as using tiered storage. Sizes without a unit are bytes, as for the
//! JVM. The command rejects:
//!
//! - a size below 1 MiB;
//! - a file without Kafka broker settings;
//! - an override that would have no effect: a misspelled name, or a value that Kafka or the JDK does not accept;
//! - a plan that would fit only because a value was unreadable.

use weir_metadata::properties::{Scope, lookup};

use crate::catalog::affects_memory;
use crate::evidence::{ServerProperties, excerpt};
use crate::language::{Text, text};

/// The thread counts and sizes that make up most of a plan.
pub(crate) fn main_settings(settings: &ServerProperties) -> Vec<&'static str> {
    let mut names =
        vec!["num.network.threads", "socket.request.max.bytes", "num.io.threads", "message.max.bytes"];
    if settings.is_tiered() {
        names.extend(["remote.log.reader.threads", "fetch.max.bytes"]);
    }
    names
}

/// Lists the values that the JVM memory plan assumes because the broker's settings do not give them.
pub fn assumptions(settings: &ServerProperties) -> Vec<Text> {
    const SWITCH: &str = "remote.log.storage.system.enable";
    let mut assumed = Vec::new();
    if settings.text(SWITCH).is_none() {
        assumed.push(match settings.is_tiered() {
            true => text!("{SWITCH}=true (readers are configured)", "{SWITCH}=true（已配置远程读取线程）"),
            false => text!("no tiered storage", "未启用分层存储"),
        });
    }
    if settings.text("listeners").is_none() {
        assumed.push(text!("one plaintext listener", "一个明文监听器"));
    } else if !settings.has_all_listeners() {
        let names: Vec<_> = settings.listeners().into_iter().map(|listener| listener.name).collect();
        let names = names.join(", ");
        assumed.push(text!(
            "no listeners but those in the text or in thread names ({names})",
            "只有文字或线程名中出现的监听器（{names}）"
        ));
    }
    let defaults = main_settings(settings)
        .into_iter()
        .map(|name| (name, settings.number(name)))
        .filter(|(_, number)| number.is_default);
    assumed.extend(defaults.map(|(name, number)| format!("{name}={}", number.value).into()));
    assumed
}

/// The memory settings whose values Kafka rejects, as `name=value`. A plan that fits without them proves nothing.
pub fn invalid_settings(settings: &ServerProperties) -> Vec<String> {
    let invalid = settings.settings.iter().filter(|(name, setting)| {
        let plain = name
            .strip_prefix("listener.name.")
            .and_then(|rest| rest.split_once('.'))
            .map_or(*name, |(_, plain)| plain);
        let has_unit = crate::pattern::pattern!(r"^\d+\s*[A-Za-z]").is_match(&setting.value);
        let has_no_listener = plain == "listeners" && settings.listeners().is_empty();
        affects_memory(name)
            && (has_unit
                || has_no_listener
                || lookup(Scope::Broker, plain).is_some_and(|row| row.parse(&setting.value).is_err()))
    });
    invalid.map(|(name, setting)| excerpt(&format!("{name}={}", setting.value))).collect()
}

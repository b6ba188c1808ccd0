//! Refuses the misspelled name of a security property, whose protection would be missing if the name were only ignored.

use super::authorization::{ALLOW_EVERYONE, SUPER_USERS, is_of_the_authorizer};
use super::broker_config::BrokerConfig;
use super::file::Origin;
use super::per_listener::overridden_property;
use super::table::{Scope, lookup, properties};
use crate::MetadataError;

const LISTENER_PREFIX: &str = "listener.name.";
const CLIENT_AUTH: &str = "ssl.client.auth";
const PROTOCOL_MAP: &str = "listener.security.protocol.map";
/// A name is misspelled if this many edits, and at most one for every six characters, lead to a security property.
const MAX_EDITS: usize = 3;

fn security_properties() -> impl Iterator<Item = &'static str> {
    const PREFIXES: [&str; 6] =
        ["ssl.", "sasl.", "security.", "authorizer.", "principal.", "delegation.token."];
    const OTHERS: [&str; 5] = [
        "listeners",
        PROTOCOL_MAP,
        "inter.broker.listener.name",
        "connections.max.reauth.ms",
        "http.show.names",
    ];
    let names = properties().iter().filter(|row| row.scope == Scope::Broker).map(|row| row.name);
    let protects = |name: &&str| {
        PREFIXES.iter().any(|it| name.starts_with(it))
            || OTHERS.contains(name)
            || name.ends_with(".policy.class.name")
    };
    names.filter(protects).chain([SUPER_USERS, ALLOW_EVERYONE])
}

/// The security property that the unknown `name` differs from only by a few edits, or by lacking the last word.
fn meant(name: &str) -> Option<&'static str> {
    let name = name.to_ascii_lowercase().replace(['_', '-'], ".");
    let limit = (name.len() / 6).min(MAX_EDITS);
    let near = security_properties().filter(|known| known.len().abs_diff(name.len()) <= MAX_EDITS);
    let nearest = near.map(|known| (strsim::osa_distance(&name, known), known)).min();
    let lacks_a_word =
        |known: &&str| known.rsplit_once('.').is_some_and(|(stem, _)| stem == name && stem.contains('.'));
    nearest
        .filter(|(edits, _)| *edits <= limit)
        .map(|(_, known)| known)
        .or_else(|| security_properties().find(lacks_a_word))
}

/// The correct form of `name`, which may have a listener's prefix.
fn corrected(name: &str) -> Option<String> {
    if lookup(Scope::Broker, name).is_some()
        || is_of_the_authorizer(name)
        || overridden_property(name).is_some()
    {
        return None;
    }
    let mut starts = name.match_indices('.').map(|(at, _)| at + 1).skip(2).take(4);
    if name.starts_with(LISTENER_PREFIX) {
        return starts.find_map(|at| Some(format!("{}{}", &name[..at], meant(&name[at..])?)));
    }
    // The prefix itself may be what is misspelled.
    let with_prefix = || {
        let (prefix, rest) = name.split_at(name.match_indices('.').nth(1)?.0 + 1);
        let corrected = format!("{LISTENER_PREFIX}{rest}");
        let is_near =
            prefix.len() < 2 * LISTENER_PREFIX.len() && strsim::osa_distance(prefix, LISTENER_PREFIX) <= 2;
        let property = overridden_property(&corrected).filter(|_| is_near)?.name;
        security_properties().any(|it| it == property).then_some(corrected)
    };
    // These protections are off without their property, so a more distant name counts too.
    let resembles = |known: &&str| {
        name.starts_with(*known) || super::suggest::nearest(Scope::Broker, name) == Some(*known)
    };
    let distant = || ["authorizer.class.name", CLIENT_AUTH].into_iter().find(resembles);
    meant(name).map(str::to_owned).or_else(with_prefix).or_else(|| distant().map(str::to_owned))
}

pub(super) fn check(config: &BrokerConfig, errors: &mut Vec<MetadataError>) {
    let written = config.written();
    for (name, setting) in written.iter() {
        let line = || {
            if let Origin::File(line) = setting.origin { format!(" on line {line}") } else { String::new() }
        };
        let is_off = ["", "false", "none"].iter().any(|it| setting.value.trim().eq_ignore_ascii_case(it));
        let is_missing =
            |right: &String| written.get(right).is_none() && (!is_off || right == ALLOW_EVERYONE);
        if let Some(right) = corrected(name).filter(is_missing) {
            errors.push(MetadataError::Conflict(format!(
                "{name}{} is not a property, so it would protect nothing; write {right} instead, or remove it",
                line()
            )));
        } else if let Some(listener) = listener_with_client_auth(name)
            && setting.value.trim().eq_ignore_ascii_case("required")
            && !is_declared(config, listener)
        {
            errors.push(MetadataError::Conflict(format!(
                "{name}{} names no listener, so it would protect nothing; write the listener's name in lower case, or remove it",
                line()
            )));
        }
    }
}

fn listener_with_client_auth(name: &str) -> Option<&str> {
    name.strip_prefix(LISTENER_PREFIX)?.strip_suffix(CLIENT_AUTH)?.strip_suffix('.')
}

/// Whether a listener of this or another node has this name. A file that several nodes share maps all of their listeners.
fn is_declared(config: &BrokerConfig, listener: &str) -> bool {
    let entries = [PROTOCOL_MAP, "listeners", "controller.listener.names"]
        .into_iter()
        .filter_map(|name| config.written().get(name))
        .flat_map(|setting| setting.value.split(','));
    entries.filter_map(|entry| entry.split(':').next()).any(|name| name.trim().to_lowercase() == listener)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::properties::PropertySet;

    fn errors(text: &str) -> String {
        let loaded = BrokerConfig::from_properties(&PropertySet::parse(text.as_bytes()).unwrap());
        loaded.err().map(|errors| errors.to_string()).unwrap_or_default()
    }

    #[test]
    fn a_misspelled_security_property_is_refused_with_its_line_and_its_name() {
        for (wrong, right) in [
            ("authoriser.class.name", "authorizer.class.name"),
            ("authorizer.class", "authorizer.class.name"),
            ("AUTHORIZER_CLASS_NAME", "authorizer.class.name"),
            ("authorization.class.name", "authorizer.class.name"),
            ("kafka.authorizer.class.name", "authorizer.class.name"),
            ("ssl.client.authentication", "ssl.client.auth"),
            ("super.user", "super.users"),
            ("ssl.client.aut", "ssl.client.auth"),
            ("create.topics.policy.class.name", "create.topic.policy.class.name"),
            ("listener.name.a.ssl.clientauth", "listener.name.a.ssl.client.auth"),
            ("listeners.name.a.ssl.client.auth", "listener.name.a.ssl.client.auth"),
            ("listener.name.a.plain.sasl.jass.config", "listener.name.a.plain.sasl.jaas.config"),
        ] {
            let said = errors(&format!("node.id=1\n{wrong}=x"));
            assert!(
                said.contains(&format!("{wrong} on line 2")) && said.contains(&format!("write {right} ")),
                "{wrong}: {said}"
            );
        }
        let listeners = "listeners=OUTER://:1\nlistener.security.protocol.map=OUTER:SSL\ninter.broker.listener.name=OUTER";
        for (listener, is_refused) in [("outer", false), ("OUTER", true), ("outr", true)] {
            let said = errors(&format!("{listeners}\nlistener.name.{listener}.ssl.client.auth=required"));
            assert_eq!(said.contains("names no listener"), is_refused, "{said}");
        }
    }

    #[test]
    fn other_unknown_names_are_only_ignored() {
        assert_eq!(errors("ssl.enabled=false\ntls.client.auth=none"), "");
        for name in [
            "num.partitoins",
            "security.protocol",
            "sasl.mechanism",
            "ssl.keystore.filename",
            "ssl.ca.location.x",
            "ssl",
        ] {
            assert_eq!(errors(&format!("{name}=x")), "");
        }
    }

    #[test]
    fn any_single_edit_of_a_security_property_is_noticed() {
        let mut random = weir_testkit::rng();
        for known in security_properties() {
            let mut wrong = known.to_owned();
            let at = random.usize(..known.len());
            wrong.replace_range(at..at + random.usize(..2), ["#", "é"][random.usize(..2)]);
            assert!(corrected(&wrong).is_some(), "{wrong}");
        }
    }
}

//! The properties of authorization and quotas, and the Java plugins among them, which cannot run here.

use super::broker_config::BrokerConfig;
use super::java::trim;
use super::keys;
use super::note::{Note, NoteLevel, note};
use crate::MetadataError;
use crate::acl::STANDARD_AUTHORIZER;

/// Kafka's StandardAuthorizer reads `super.users` and `allow.everyone.if.no.acl.found` itself, so they are not in Kafka's
/// table of broker properties.
pub(super) const SUPER_USERS: &str = "super.users";
pub(super) const ALLOW_EVERYONE: &str = "allow.everyone.if.no.acl.found";

pub(super) fn is_of_the_authorizer(name: &str) -> bool {
    [SUPER_USERS, ALLOW_EVERYONE].contains(&name)
}

impl BrokerConfig {
    /// Whether requests are authorized.
    pub fn has_authorizer(&self) -> bool {
        !self.get(keys::AUTHORIZER_CLASS_NAME).is_empty()
    }

    /// Whether the operator has stated that no request is authorized, with an empty `authorizer.class.name`.
    pub fn waives_authorizer(&self) -> bool {
        !self.has_authorizer() && self.written().get(keys::AUTHORIZER_CLASS_NAME.name).is_some()
    }

    /// The principals of `super.users`.
    pub fn super_users(&self) -> impl Iterator<Item = &str> {
        self.written_text(SUPER_USERS).split(';').map(trim).filter(|user| !user.is_empty())
    }

    /// The value of `allow.everyone.if.no.acl.found`.
    pub fn allows_everyone_if_no_acl_found(&self) -> bool {
        self.written_text(ALLOW_EVERYONE).eq_ignore_ascii_case("true")
    }

    fn written_text(&self, name: &str) -> &str {
        self.written().get(name).map_or("", |setting| trim(&setting.value))
    }
}

/// The end of the refusal of a protection that needs an authorizer.
pub fn without_authorizer() -> String {
    let name = keys::AUTHORIZER_CLASS_NAME.name;
    format!(
        "without an authorizer, every client may do everything. Write the line `{name}={STANDARD_AUTHORIZER}`, or the line \
         `{name}=` to allow that"
    )
}

pub(super) fn check(config: &BrokerConfig, errors: &mut Vec<MetadataError>, notes: &mut Vec<Note>) {
    let mut refuse = |name: &str, remedy: String| {
        let what = format!("the Java class {}", config.written_text(name));
        errors.push(MetadataError::NotServed { name: name.to_owned(), what, remedy });
    };
    if config.has_authorizer() && config.get(keys::AUTHORIZER_CLASS_NAME) != STANDARD_AUTHORIZER {
        let remedy = format!(
            "plugins cannot run here, and starting without it would let everybody in; use {STANDARD_AUTHORIZER}"
        );
        refuse(keys::AUTHORIZER_CLASS_NAME.name, remedy);
    }
    if !config.written_text("client.quota.callback.class").is_empty() {
        let remedy = "plugins cannot run here; remove the property and set quotas with `weir quota`";
        refuse("client.quota.callback.class", remedy.to_owned());
    }
    for name in ["create.topic.policy.class.name", "alter.config.policy.class.name"] {
        // In a cluster, Kafka's controllers enforce the policies.
        if !config.written_text(name).is_empty() && !config.is_cluster_member() {
            let remedy = format!(
                "a standalone server cannot enforce it. Set {}=true to run it in Kafka's controller, or write the line \
                 `{name}=` to start without the policy",
                keys::KAFKA_CONTROLLER_ENABLE.name
            );
            refuse(name, remedy);
        }
    }
    let rate = keys::MAX_CONNECTION_CREATION_RATE.name;
    for (name, setting) in config.written().iter() {
        if name.starts_with("listener.name.")
            && name.ends_with(rate)
            && setting.value.trim().parse::<u32>().is_err()
        {
            let reason = "expected a number of connections per second".to_owned();
            errors.push(MetadataError::InvalidValue {
                name: name.to_owned(),
                value: setting.value.clone(),
                reason,
            });
        }
    }
    if !config.has_authorizer() {
        if config.written_text(ALLOW_EVERYONE).eq_ignore_ascii_case("false") && !config.waives_authorizer() {
            errors.push(MetadataError::Conflict(format!(
                "{ALLOW_EVERYONE}=false has no effect: {}",
                without_authorizer()
            )));
        }
        for name in
            [SUPER_USERS, ALLOW_EVERYONE].into_iter().filter(|name| config.written().get(name).is_some())
        {
            let text = "has no effect without authorizer.class.name: every client may do everything";
            notes.push(note(NoteLevel::Warning, name, text.to_owned()));
        }
        return;
    }
    for user in config.super_users().filter(|user| !user.contains(':')) {
        errors.push(MetadataError::InvalidValue {
            name: SUPER_USERS.to_owned(),
            value: user.to_owned(),
            reason: "expected principals separated by semicolons, such as User:alice;User:bob".to_owned(),
        });
    }
    let everyone = config.written_text(ALLOW_EVERYONE);
    if !["", "true", "false"].iter().any(|known| everyone.eq_ignore_ascii_case(known)) {
        notes.push(note(NoteLevel::Warning, ALLOW_EVERYONE, format!("{everyone:?} is read as false")));
    }
    if config.super_users().next().is_none() && !config.allows_everyone_if_no_acl_found() {
        let text = "there is no super user, so only principals with an ACL for it can create ACLs";
        notes.push(note(NoteLevel::Warning, SUPER_USERS, text.to_owned()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::properties::{Loaded, PropertySet};

    fn load(text: &str) -> Result<Loaded, String> {
        BrokerConfig::from_properties(&PropertySet::parse(text.as_bytes()).unwrap())
            .map_err(|error| error.to_string())
    }

    #[test]
    fn the_standard_authorizer_is_configured_as_in_kafka() {
        let class = format!("authorizer.class.name={STANDARD_AUTHORIZER}\n");
        let loaded =
            load(&format!("{class}super.users=User:CN=a,O=b; User:c;\n{ALLOW_EVERYONE}=TRUE")).unwrap();
        assert_eq!(loaded.config.super_users().collect::<Vec<_>>(), ["User:CN=a,O=b", "User:c"]);
        assert!(loaded.config.has_authorizer() && loaded.config.allows_everyone_if_no_acl_found());
        assert_eq!(loaded.notes, []);
        // As in Java, only ASCII control characters and spaces are trimmed from the entries of `super.users`.
        let loaded = load(&format!("{class}super.users=User:a\\u00a0;User:b\\u3000")).unwrap();
        assert_eq!(loaded.config.super_users().collect::<Vec<_>>(), ["User:a\u{a0}", "User:b\u{3000}"]);
        assert!(load(&format!("{class}super.users=alice")).unwrap_err().contains("User:alice"));
    }

    #[test]
    fn a_protection_that_would_not_hold_refuses_startup() {
        for name in ["authorizer.class.name", "client.quota.callback.class"] {
            let error = load(&format!("{name}=com.example.Plugin")).unwrap_err();
            assert!(error.contains(name) && error.contains("com.example.Plugin"), "{error}");
        }
        for name in ["create.topic.policy.class.name", "alter.config.policy.class.name"] {
            assert!(load(&format!("{name}=com.example.Plugin")).unwrap_err().contains(&format!("`{name}=`")));
            load(&format!("{name}=")).unwrap();
        }
        assert!(load(&format!("{ALLOW_EVERYONE}=false")).unwrap_err().contains("`authorizer.class.name=`"));
        load(&format!("{ALLOW_EVERYONE}=false\nauthorizer.class.name=")).unwrap();
        let notes = load(&format!("{SUPER_USERS}=User:a")).unwrap().notes;
        assert!(
            matches!(&notes[..], [note] if note.property == SUPER_USERS && note.level == NoteLevel::Warning)
        );
    }
}

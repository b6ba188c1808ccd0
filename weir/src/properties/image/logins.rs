//! Decides who may log in on each SASL listener, as a pure function of the properties and Bitnami's users.
//!
//! Bitnami's default passwords are public, so a node that would need one is refused.

use std::collections::BTreeMap;

use weir_metadata::properties::PropertySet;
use weir_metadata::properties::combined::is_combined;

use super::settings::{list, listeners, value, words};

const MECHANISMS: &str = "sasl.enabled.mechanisms";
const BITNAMI_MECHANISMS: &str = "PLAIN,SCRAM-SHA-256,SCRAM-SHA-512";

/// A user's name and password.
pub(super) type Account = (String, String);

/// What a container has for logins, apart from its properties.
pub(super) struct Sources {
    pub(super) clients: Vec<Account>,
    pub(super) has_clients_without_passwords: bool,
    pub(super) broker: Option<Account>,
    pub(super) controller: Option<Account>,
    pub(super) has_jaas_file: bool,
    /// Whether the container was set up for Bitnami's image.
    pub(super) is_bitnami: bool,
}

#[derive(Default)]
pub(super) struct Logins {
    /// The properties to add. The user has set none of them.
    pub(super) properties: BTreeMap<String, String>,
    pub(super) warnings: Vec<String>,
}

/// Who connects to a listener. Clients may also use the listener of the brokers.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    Controllers,
    Brokers,
    Clients,
}

/// The outcome for one mechanism of one listener.
enum Decision {
    UseJaasFile,
    UseAccounts,
    /// Bitnami's image would also accept its default user.
    UseAccountsAndWarn,
    /// The password for this role is missing.
    Refuse(Role),
}

struct Listener<'a> {
    role: Role,
    /// The account with which the nodes log in here.
    own: Option<&'a Account>,
    clients: &'a [Account],
    /// The mechanisms with which the nodes of a cluster log in here.
    node_mechanisms: Vec<String>,
}

/// The lower-case names of the SASL listeners that this node binds, or on which it reaches the controllers.
pub(super) fn sasl_listeners(settings: &PropertySet) -> Vec<String> {
    let bound = list(settings, "listeners", value(settings, "advertised.listeners").unwrap_or_default());
    let is_bound = |name: &str| bound.iter().any(|it| it.starts_with(&format!("{name}:")));
    let mut names = listeners(settings, "SASL");
    names.retain(|name| Role::of(name, settings) == Role::Controllers || is_bound(name));
    names
}

/// Derives the mechanisms and the JAAS modules of a node that has [`sasl_listeners`].
pub(super) fn derive(settings: &PropertySet, sources: &Sources) -> Result<Logins, String> {
    let mut logins = Logins::default();
    let has_accounts =
        !sources.clients.is_empty() || sources.broker.is_some() || sources.controller.is_some();
    let expects_default_accounts = sources.is_bitnami && !sources.has_jaas_file;
    if !has_accounts && !expects_default_accounts {
        return Ok(logins);
    }
    // A Kerberos module relies on Kafka's default.
    if !settings.iter().any(|(name, _)| name.ends_with(".gssapi.sasl.jaas.config")) {
        logins.set_default(settings, MECHANISMS, BITNAMI_MECHANISMS);
    }
    for name in sasl_listeners(settings) {
        logins.add_listener(&name, settings, sources)?;
    }
    logins.warnings.dedup();
    Ok(logins)
}

impl Logins {
    fn add_listener(&mut self, name: &str, settings: &PropertySet, sources: &Sources) -> Result<(), String> {
        let listener = Listener::new(name, settings, sources);
        let own_mechanisms = format!("listener.name.{name}.{MECHANISMS}");
        if listener.role == Role::Controllers {
            self.set_default(settings, &own_mechanisms, &listener.node_mechanisms.join(",").to_uppercase());
        }
        let enabled = self.get(settings, &own_mechanisms).or(self.get(settings, MECHANISMS));
        for mechanism in words(&enabled.unwrap_or_default().to_lowercase()) {
            let property = format!("listener.name.{name}.{mechanism}.sasl.jaas.config");
            if self.get(settings, &property).is_some() {
                continue;
            }
            let Some(module) = login_module(&mechanism, listener.own, listener.clients) else { continue };
            match listener.decide(&mechanism, sources, is_in_cluster(settings)) {
                Decision::UseJaasFile => continue,
                Decision::Refuse(role) => return Err(missing_password(name, role)),
                Decision::UseAccountsAndWarn => {
                    let reason = missing_password(name, Role::Clients);
                    self.warnings.push(format!("for the user `user`, {reason}"));
                }
                Decision::UseAccounts => {}
            }
            self.properties.insert(property, module);
        }
        Ok(())
    }

    /// The user's value of a property, or else the derived one.
    fn get<'a>(&'a self, settings: &'a PropertySet, property: &str) -> Option<&'a str> {
        value(settings, property).or(self.properties.get(property).map(String::as_str))
    }

    fn set_default(&mut self, settings: &PropertySet, property: &str, default: &str) {
        if value(settings, property).is_none() {
            self.properties.insert(property.to_owned(), default.to_owned());
        }
    }
}

impl Role {
    fn of(listener: &str, settings: &PropertySet) -> Self {
        let is_named = |property, default| list(settings, property, default).iter().any(|it| it == listener);
        let by_protocol = value(settings, "security.inter.broker.protocol").unwrap_or("INTERNAL");
        if is_named("controller.listener.names", "CONTROLLER") {
            Self::Controllers
        } else if is_named("inter.broker.listener.name", by_protocol) {
            Self::Brokers
        } else {
            Self::Clients
        }
    }
}

impl<'a> Listener<'a> {
    fn new(name: &str, settings: &PropertySet, sources: &'a Sources) -> Self {
        let role = Role::of(name, settings);
        match role {
            Role::Controllers => Self {
                role,
                own: sources.controller.as_ref(),
                clients: &[],
                node_mechanisms: list(settings, "sasl.mechanism.controller.protocol", "PLAIN"),
            },
            Role::Brokers => Self {
                role,
                own: sources.broker.as_ref(),
                clients: &sources.clients,
                node_mechanisms: list(settings, "sasl.mechanism.inter.broker.protocol", ""),
            },
            Role::Clients => Self { role, own: None, clients: &sources.clients, node_mechanisms: Vec::new() },
        }
    }

    fn decide(&self, mechanism: &str, sources: &Sources, is_in_cluster: bool) -> Decision {
        let is_plain = mechanism == "plain";
        let is_used_by_nodes = is_in_cluster && self.node_mechanisms.iter().any(|it| it == mechanism);
        let lacks_node_account = is_used_by_nodes && self.own.is_none();
        if sources.has_jaas_file {
            // Bitnami stores the SCRAM users of its variables even if there is a file.
            let needs_file = is_plain || lacks_node_account;
            return if needs_file { Decision::UseJaasFile } else { Decision::UseAccounts };
        }
        if lacks_node_account {
            return Decision::Refuse(self.role);
        }
        if self.role == Role::Controllers || !self.clients.is_empty() {
            return Decision::UseAccounts;
        }
        // SCRAM may have stored users, and the listener of the brokers may have no clients.
        let accepts_nobody = is_plain && self.own.is_none();
        if accepts_nobody || sources.has_clients_without_passwords {
            return Decision::Refuse(Role::Clients);
        }
        Decision::UseAccountsAndWarn
    }
}

fn is_in_cluster(settings: &PropertySet) -> bool {
    matches!(value(settings, "process.roles"), Some("broker" | "controller")) || is_combined(settings)
}

fn missing_password(listener: &str, role: Role) -> String {
    let variable = match role {
        Role::Controllers => "KAFKA_CONTROLLER_PASSWORD",
        Role::Brokers => "KAFKA_INTER_BROKER_PASSWORD",
        Role::Clients => "KAFKA_CLIENT_PASSWORDS",
    };
    let listener = listener.to_uppercase();
    format!("the listener {listener} would need Bitnami's default password, which is public; set {variable}")
}

/// The JAAS module that logs in as `own`, and accepts that account and the `others`.
fn login_module(mechanism: &str, own: Option<&Account>, others: &[Account]) -> Option<String> {
    let (class, prefix) = match mechanism {
        "plain" => ("plain.PlainLoginModule", "user_"),
        "scram-sha-256" | "scram-sha-512" => ("scram.ScramLoginModule", "weir_user_"),
        _ => return None,
    };
    // A dollar sign could begin a reference to a config provider.
    let quoted =
        |text: &str| format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\"").replace('$', "\\044"));
    let login =
        own.map(|(user, password)| format!(" username={} password={}", quoted(user), quoted(password)));
    let users =
        others.iter().chain(own).map(|(user, password)| format!(" {prefix}{user}={}", quoted(password)));
    Some(format!(
        "org.apache.kafka.common.security.{class} required{};",
        users.chain(login).collect::<String>()
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    const PLAIN: &str = "PLAIN";
    const SCRAM: &str = "SCRAM-SHA-256";

    #[derive(Debug, PartialEq)]
    enum Outcome<'a> {
        NoModule,
        /// The users of the module.
        Accepts(&'a str),
        WarnsAndAccepts(&'a str),
        /// The variable that the refusal names.
        Needs(&'a str),
    }
    use Outcome::{Accepts, Needs, NoModule, WarnsAndAccepts};

    /// The listener, its mechanism, the facts for [`derive_for`], and the outcome.
    const CASES: &[(&str, &str, &str, Outcome<'static>)] = &[
        ("CLIENT", PLAIN, "", NoModule),
        ("CLIENT", PLAIN, "bitnami", Needs("KAFKA_CLIENT_PASSWORDS")),
        ("CLIENT", PLAIN, "broker", Needs("KAFKA_CLIENT_PASSWORDS")),
        ("CLIENT", PLAIN, "client broker controller", Accepts("client")),
        ("CLIENT", PLAIN, "client file", NoModule),
        ("CLIENT", SCRAM, "client file", Accepts("client")),
        ("CLIENT", SCRAM, "broker file", Accepts("")),
        ("CLIENT", SCRAM, "bitnami file", NoModule),
        ("CLIENT", SCRAM, "bitnami", WarnsAndAccepts("")),
        ("CLIENT", SCRAM, "bitnami no-passwords", Needs("KAFKA_CLIENT_PASSWORDS")),
        ("CLIENT", "OAUTHBEARER", "bitnami", NoModule),
        ("INTERNAL", PLAIN, "client", Accepts("client")),
        ("INTERNAL", PLAIN, "cluster client", Needs("KAFKA_INTER_BROKER_PASSWORD")),
        ("INTERNAL", PLAIN, "cluster client broker controller", Accepts("client broker")),
        ("INTERNAL", PLAIN, "cluster broker", WarnsAndAccepts("broker")),
        ("INTERNAL", PLAIN, "cluster broker no-passwords", Needs("KAFKA_CLIENT_PASSWORDS")),
        ("INTERNAL", SCRAM, "cluster client file", NoModule),
        ("INTERNAL", SCRAM, "cluster client broker file", Accepts("client broker")),
        ("CONTROLLER", PLAIN, "client", Accepts("")),
        ("CONTROLLER", PLAIN, "cluster client broker", Needs("KAFKA_CONTROLLER_PASSWORD")),
        ("CONTROLLER", PLAIN, "cluster client broker controller", Accepts("controller")),
        ("CONTROLLER", PLAIN, "cluster controller file", NoModule),
        ("CONTROLLER", SCRAM, "cluster controller no-passwords", Accepts("controller")),
    ];

    fn derive_for(listener: &str, facts: &str, properties: &str) -> Result<Logins, String> {
        let has = |fact: &str| facts.split(' ').any(|it| it == fact);
        let account = |user: &str| has(user).then(|| (user.to_owned(), "secret".to_owned()));
        let sources = Sources {
            clients: Vec::from_iter(account("client")),
            has_clients_without_passwords: has("no-passwords"),
            broker: account("broker"),
            controller: account("controller"),
            has_jaas_file: has("file"),
            is_bitnami: has("bitnami"),
        };
        let roles = if has("cluster") { "broker" } else { "broker,controller" };
        let text = format!(
            "process.roles={roles}\nlisteners={listener}://:9092\n\
             listener.security.protocol.map={listener}:SASL_SSL,UNBOUND:SASL_SSL\n{properties}"
        );
        derive(&PropertySet::parse(text.as_bytes()).unwrap(), &sources)
    }

    #[test]
    fn a_listener_accepts_only_the_accounts_of_its_role() {
        for (listener, mechanism, facts, expected) in CASES {
            let properties =
                [MECHANISMS, "sasl.mechanism.inter.broker.protocol", "sasl.mechanism.controller.protocol"]
                    .map(|name| format!("{name}={mechanism}\n"));
            let derived = derive_for(listener, facts, &properties.concat());
            let property = format!("listener.name.{listener}.{mechanism}.sasl.jaas.config").to_lowercase();
            let users = derived.as_ref().ok().and_then(|it| it.properties.get(&property)).map(|module| {
                let options = module.split("user_").skip(1);
                Vec::from_iter(options.map(|it| it.split_once('=').unwrap().0)).join(" ")
            });
            let outcome = match (&derived, &users) {
                (Err(refusal), _) => Needs(refusal.rsplit_once(' ').unwrap().1),
                (Ok(_), None) => NoModule,
                (Ok(logins), Some(users)) if logins.warnings.is_empty() => Accepts(users),
                (Ok(_), Some(users)) => WarnsAndAccepts(users),
            };
            assert_eq!(&outcome, expected, "{listener} {mechanism} {facts}");
        }
    }

    #[test]
    fn only_missing_properties_are_derived() {
        let cases: [(&str, &str, &[&str]); 5] = [
            ("A", "", &["a.plain", "a.scram-sha-256", "a.scram-sha-512", MECHANISMS]),
            ("A", "listener.name.a.sasl.enabled.mechanisms=PLAIN", &["a.plain", MECHANISMS]),
            ("A", "sasl.enabled.mechanisms=PLAIN\nlistener.name.a.plain.sasl.jaas.config=own", &[]),
            ("A", "listener.name.a.gssapi.sasl.jaas.config=own", &[]),
            ("CONTROLLER", "", &["controller.plain", "controller.sasl.enabled.mechanisms", MECHANISMS]),
        ];
        for (listener, properties, expected) in cases {
            let derived = derive_for(listener, "client", properties).unwrap().properties;
            let names = derived
                .keys()
                .map(|it| it.trim_start_matches("listener.name.").trim_end_matches(".sasl.jaas.config"));
            assert_eq!(Vec::from_iter(names), expected, "{listener} {properties}");
        }
    }

    #[test]
    fn a_password_cannot_end_its_quotes_or_name_a_config_provider() {
        let own = ("a".to_owned(), r#"\"${x}"#.to_owned());
        let module = login_module("plain", Some(&own), &[]).unwrap();
        assert!(
            module.ends_with(r#" user_a="\\\"\044{x}" username="a" password="\\\"\044{x}";"#),
            "{module}"
        );
    }
}

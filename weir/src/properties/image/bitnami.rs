//! Bitnami's variables that are not properties: users, certificates, and values from files and commands.
//!
//! The source is its `libkafka.sh`. A property that the user sets takes precedence. Bitnami's default passwords are public, so
//! they do not apply.

use std::path::Path;
use std::process::{Command, Stdio};

use super::Container;

/// The variables whose value may be in the file that `NAME_FILE` names.
const FROM_FILES: [&str; 15] = [
    "KAFKA_MOUNTED_CONF_DIR",
    "KAFKA_CLUSTER_ID",
    "KAFKA_KRAFT_CLUSTER_ID",
    "KAFKA_INITIAL_CONTROLLERS",
    "KAFKA_CFG_SASL_ENABLED_MECHANISMS",
    "KAFKA_OPTS",
    "KAFKA_INTER_BROKER_USER",
    "KAFKA_INTER_BROKER_PASSWORD",
    "KAFKA_CONTROLLER_USER",
    "KAFKA_CONTROLLER_PASSWORD",
    "KAFKA_CERTIFICATE_PASSWORD",
    "KAFKA_TLS_TYPE",
    "KAFKA_TLS_CLIENT_AUTH",
    "KAFKA_CLIENT_USERS",
    "KAFKA_CLIENT_PASSWORDS",
];
const FROM_COMMANDS: [(&str, &str); 2] = [
    ("KAFKA_NODE_ID_COMMAND", "node.id"),
    ("KAFKA_CONTROLLER_QUORUM_VOTERS_COMMAND", "controller.quorum.voters"),
];

/// A user's name and password.
type Account = (String, String);

/// The directory for mounted files, and the one to which Bitnami copies them.
pub(super) fn config_dirs(container: &Container) -> [String; 2] {
    [
        container.variable("KAFKA_MOUNTED_CONF_DIR").unwrap_or("/bitnami/kafka/config"),
        "/opt/bitnami/kafka/config",
    ]
    .map(str::to_owned)
}

pub(super) fn read_variable_files(container: &mut Container) -> Result<(), String> {
    for name in FROM_FILES {
        if let Some(path) = container.take(&format!("{name}_FILE")) {
            // The message leaves out the path, which may be the password itself by mistake.
            let text = std::fs::read_to_string(path)
                .map_err(|error| format!("cannot read the file that {name}_FILE names: {error}"))?;
            container.variables.insert(name.into(), text.trim_end_matches('\n').into());
        }
    }
    Ok(())
}

pub(super) fn translate(container: &mut Container) -> Result<(), String> {
    for (name, property) in FROM_COMMANDS {
        if let Some(script) = container.take(name) {
            let output = Command::new("bash").args(["-c", &script]).stderr(Stdio::inherit()).output();
            let output = output
                .ok()
                .filter(|it| it.status.success())
                .ok_or_else(|| format!("the command in {name} has failed"))?;
            container.set_default(property, String::from_utf8_lossy(&output.stdout).trim());
        }
    }
    tls(container)?;
    sasl(container)
}

/// The lower-case names of the listeners whose security protocol contains `word`.
fn listeners(container: &Container, word: &str) -> Vec<String> {
    let map = container.setting("listener.security.protocol.map");
    let entries = map
        .or(container.setting("listeners"))
        .unwrap_or_default()
        .split(',')
        .filter_map(|it| it.split_once(':'));
    let secured = entries
        .filter(|(name, protocol)| if map.is_some() { protocol.contains(word) } else { name.contains(word) });
    secured.map(|(name, _)| name.trim().to_lowercase()).collect()
}

fn tls(container: &mut Container) -> Result<(), String> {
    let listeners = listeners(container, "SSL");
    if listeners.is_empty() {
        return Ok(());
    }
    for name in listeners {
        if let Some(mode) = container.take(&format!("KAFKA_TLS_{}_CLIENT_AUTH", name.to_uppercase())) {
            container.set_default(&format!("listener.name.{name}.ssl.client.auth"), &mode);
        }
    }
    if let Some(mode) = container.take("KAFKA_TLS_CLIENT_AUTH") {
        container.set_default("ssl.client.auth", &mode);
    }
    let dirs = config_dirs(container);
    let find = |name: &str| {
        let found =
            dirs.iter().map(|dir| format!("{dir}/certs/kafka.{name}")).find(|it| Path::new(it).exists());
        found.ok_or_else(|| format!("TLS needs the file {}/certs/kafka.{name}; mount it", dirs[0]))
    };
    let has_key = container
        .settings
        .iter()
        .any(|(name, _)| name.ends_with("ssl.keystore.location") || name.ends_with("ssl.keystore.key"));
    if has_key || find("keystore.jks").or_else(|_| find("keystore.pem")).is_err() {
        return Ok(());
    }
    let kind = container.take("KAFKA_TLS_TYPE").unwrap_or_else(|| "JKS".to_owned()).to_uppercase();
    let trusted = container.take("KAFKA_TLS_TRUSTSTORE_FILE");
    let password = container.take("KAFKA_CERTIFICATE_PASSWORD");
    let read =
        |path: String| std::fs::read_to_string(&path).map_err(|error| format!("cannot read {path}: {error}"));
    let stores = match kind.as_str() {
        "JKS" => [
            ("ssl.keystore.location", Some(find("keystore.jks")?)),
            ("ssl.keystore.password", password.clone()),
            ("ssl.truststore.password", password.clone()),
        ]
        .to_vec(),
        "PEM" => [
            ("ssl.keystore.key", Some(read(find("keystore.key")?)?)),
            ("ssl.keystore.certificate.chain", Some(read(find("keystore.pem")?)?)),
        ]
        .to_vec(),
        _ => return Err("KAFKA_TLS_TYPE must be JKS or PEM".to_owned()),
    };
    let trusted = trusted.map_or_else(|| find(&format!("truststore.{}", kind.to_lowercase())), Ok)?;
    for (property, value) in stores.into_iter().chain([("ssl.key.password", password)]) {
        if let Some(value) = value {
            container.set_default(property, &value);
        }
    }
    container.set_default("ssl.truststore.location", &trusted);
    container.set_default("ssl.keystore.type", &kind);
    container.set_default("ssl.truststore.type", &kind);
    container.set_default("ssl.client.auth", "required");
    Ok(())
}

fn account(container: &mut Container, prefix: &str, default_user: &str) -> Option<Account> {
    let password = container.take(&format!("{prefix}_PASSWORD"))?;
    Some((container.take(&format!("{prefix}_USER")).unwrap_or_else(|| default_user.to_owned()), password))
}

fn clients(container: &mut Container) -> Result<Vec<Account>, String> {
    let Some(passwords) = container.take("KAFKA_CLIENT_PASSWORDS") else { return Ok(Vec::new()) };
    let users = container.take("KAFKA_CLIENT_USERS").unwrap_or_else(|| "user".to_owned());
    let [users, passwords] = [users, passwords].map(|it| words(&it));
    if users.len() != passwords.len() {
        return Err(
            "KAFKA_CLIENT_PASSWORDS must have one password for each user in KAFKA_CLIENT_USERS".to_owned()
        );
    }
    Ok(users.into_iter().zip(passwords).collect())
}

fn words(text: &str) -> Vec<String> {
    text.split([',', ';', ' ']).filter(|it| !it.is_empty()).map(str::to_owned).collect()
}

fn sasl(container: &mut Container) -> Result<(), String> {
    let listeners = listeners(container, "SASL");
    let has_jaas_file = container.setting("sasl.jaas.config.file").is_some()
        || container.variable("KAFKA_OPTS").is_some_and(|it| it.contains("java.security.auth.login.config"));
    if listeners.is_empty() || has_jaas_file {
        return Ok(());
    }
    let clients = clients(container)?;
    let broker = account(container, "KAFKA_INTER_BROKER", "user");
    let controller = account(container, "KAFKA_CONTROLLER", "controller_user");
    if clients.is_empty() && broker.is_none() && controller.is_none() {
        return Ok(());
    }
    container.set_default("sasl.enabled.mechanisms", "PLAIN,SCRAM-SHA-256,SCRAM-SHA-512");
    let list =
        |property: &str, default: &str| words(&container.setting(property).unwrap_or(default).to_lowercase());
    let (for_controllers, for_brokers) = (
        list("controller.listener.names", "CONTROLLER"),
        list(
            "inter.broker.listener.name",
            container.setting("security.inter.broker.protocol").unwrap_or("INTERNAL"),
        ),
    );
    let (enabled, of_controllers) =
        (list("sasl.enabled.mechanisms", ""), list("sasl.mechanism.controller.protocol", "PLAIN"));
    for name in listeners {
        let (mechanisms, own, others, variable) = if for_controllers.contains(&name) {
            container.set_default(
                &format!("listener.name.{name}.sasl.enabled.mechanisms"),
                &of_controllers.join(",").to_uppercase(),
            );
            (&of_controllers, controller.as_ref(), &[][..], Some("KAFKA_CONTROLLER_PASSWORD"))
        } else if for_brokers.contains(&name) {
            (&enabled, broker.as_ref(), &clients[..], Some("KAFKA_INTER_BROKER_PASSWORD"))
        } else {
            (&enabled, None, &clients[..], None)
        };
        if let Some(variable) = variable.filter(|_| own.is_none()) {
            container
                .warnings
                .push(format!("Bitnami's default password does not apply; in a cluster, set {variable}"));
        }
        for mechanism in mechanisms {
            if let Some(module) = login_module(mechanism, own, others) {
                container.set_default(&format!("listener.name.{name}.{mechanism}.sasl.jaas.config"), &module);
            }
        }
    }
    Ok(())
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

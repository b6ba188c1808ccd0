//! Bitnami's variables that are not properties: users, certificates, and values from files and commands.
//!
//! The source is its `libkafka.sh`. A property that the user sets takes precedence.

use std::path::Path;
use std::process::{Command, Stdio};

use super::files::BITNAMI_NAMES;
use super::logins::{self, Account, Sources};
use super::settings::{listeners, words};
use super::{BITNAMI_PREFIX, Container};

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
/// Bitnami starts from Kafka's example file, which sets these to 1.
const REPLICATION: [&str; 5] = [
    "offsets.topic.replication.factor",
    "transaction.state.log.replication.factor",
    "transaction.state.log.min.isr",
    "share.coordinator.state.topic.replication.factor",
    "share.coordinator.state.topic.min.isr",
];
const JAAS_OPTION: &str = "-Djava.security.auth.login.config=";

/// The directory for mounted files, and the one to which Bitnami copies them.
pub(super) fn config_dirs(container: &Container) -> [String; 2] {
    [
        container.variable("KAFKA_MOUNTED_CONF_DIR").unwrap_or("/bitnami/kafka/config"),
        "/opt/bitnami/kafka/config",
    ]
    .map(str::to_owned)
}

/// Whether the container was set up for Bitnami's image.
pub(super) fn is_meant(container: &Container) -> bool {
    container.select(|name, _| name.starts_with(BITNAMI_PREFIX)).next().is_some()
        || container.variable("ALLOW_PLAINTEXT_LISTENER").is_some()
        || container.file_path().is_some_and(|it| it.starts_with(&config_dirs(container)[0]))
}

/// Makes the mounted files appear where Bitnami copies them, because properties and commands name the copies.
pub(super) fn link_mounted_files(container: &Container) {
    let [mounted, copies] = config_dirs(container);
    for entry in std::fs::read_dir(mounted).into_iter().flatten().flatten() {
        if !BITNAMI_NAMES.iter().any(|it| Path::new(it).starts_with(entry.file_name())) {
            // Under a read-only root, whatever needs the file reports that it is missing.
            let _ = std::os::unix::fs::symlink(entry.path(), Path::new(&copies).join(entry.file_name()));
        }
    }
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
    // With Kafka's default of 3, a smaller cluster would have no groups. One that tolerates a failure keeps that default.
    let quorum = container
        .setting("controller.quorum.voters")
        .or(container.setting("controller.quorum.bootstrap.servers"));
    if is_meant(container) && quorum.is_some_and(|it| words(it).len() < 3) {
        for property in REPLICATION {
            container.set_default(property, "1");
        }
    }
    tls(container)?;
    sasl(container)
}

fn tls(container: &mut Container) -> Result<(), String> {
    let listeners = listeners(&container.settings, "SSL");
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
    let has_trust = container.variable("KAFKA_TLS_TRUSTSTORE_FILE").is_some()
        || find("truststore.jks").or_else(|_| find("truststore.pem")).is_ok();
    if has_key && !has_trust || find("keystore.jks").or_else(|_| find("keystore.pem")).is_err() {
        return Ok(());
    }
    let found = if find("keystore.jks").is_ok() { "JKS" } else { "PEM" };
    let kind = container.take("KAFKA_TLS_TYPE").unwrap_or_else(|| found.to_owned()).to_uppercase();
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
        "PEM" if has_key => Vec::new(),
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
    if container.setting("ssl.truststore.certificates").is_none() {
        container.set_default("ssl.truststore.location", &trusted);
    }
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

/// Whether a JAAS file applies. Compose files still name the one that older images of Bitnami wrote, so that option is dropped.
fn settle_jaas_file(container: &mut Container) -> bool {
    let generated = format!("{}/kafka_jaas.conf", config_dirs(container)[1]);
    if !Path::new(&generated).exists()
        && let Some(options) = container.take("KAFKA_OPTS")
    {
        let kept: Vec<_> =
            options.split(' ').filter(|it| it.strip_prefix(JAAS_OPTION) != Some(&generated)).collect();
        container.variables.insert("KAFKA_OPTS".into(), kept.join(" ").into());
    }
    container.setting("sasl.jaas.config.file").is_some()
        || container.variables.values().any(|it| it.to_string_lossy().contains(JAAS_OPTION))
}

fn sasl(container: &mut Container) -> Result<(), String> {
    if logins::sasl_listeners(&container.settings).is_empty() {
        return Ok(());
    }
    let has_jaas_file = settle_jaas_file(container);
    let clients = clients(container)?;
    let sources = Sources {
        clients,
        has_clients_without_passwords: container.variable("KAFKA_CLIENT_USERS").is_some(),
        broker: account(container, "KAFKA_INTER_BROKER", "user"),
        controller: account(container, "KAFKA_CONTROLLER", "controller_user"),
        has_jaas_file,
        is_bitnami: is_meant(container),
    };
    let logins = logins::derive(&container.settings, &sources)?;
    for (property, value) in &logins.properties {
        container.set(property, value);
    }
    container.warnings.extend(logins.warnings);
    Ok(())
}

//! Finds the configuration file that the original image would read, and refuses any that would be ignored.
//!
//! Such a file may require a login, and a server that ignored it would be open to all.

use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use rustix::fs::Access;

use super::{Container, bitnami, configured_property};
use crate::properties::volumes;

const SHARED: &str = "/mnt/shared/config/server.properties";
/// apache/kafka reads this file only if nothing else sets a property.
const FALLBACK: &str = "/etc/kafka/docker/server.properties";
/// The JVM image has Kafka's example here. apache/kafka overwrites it, and exits if it cannot.
const GENERATED: &str = "/opt/kafka/config/server.properties";
const NEVER_READ: [&str; 5] = [
    "/opt/bitnami/scripts/kafka-env.sh",
    "/etc/confluent/docker/kafka.properties.template",
    "/etc/kafka/kafka.properties",
    "/etc/kafka/server.properties",
    "/etc/kafka/kraft/server.properties",
];
/// Steps of the original images that write the configuration. The JVM image has empty ones, which it does not run.
const STEPS: [&str; 4] = [
    "/etc/kafka/docker/configure",
    "/etc/confluent/docker/configure",
    "/opt/bitnami/scripts/kafka/setup.sh",
    "/opt/bitnami/scripts/libkafka.sh",
];
/// Many Compose files edit these steps, mostly to format the storage, which weir does anyway.
const EDITED_STEPS: [&str; 2] = ["/etc/confluent/docker/configure", "/etc/confluent/docker/ensure"];
/// The words of an edit that has another effect, each with the remedy.
const EDITS: [(&str, &str); 3] = [
    ("--add-scram", "add weir_user_NAME=\"PASSWORD\" to the listener's ScramLoginModule instead"),
    ("export KAFKA_", "set that variable before the start script instead"),
    (">>", "set properties with KAFKA_* variables instead"),
];
pub(super) const BITNAMI_NAMES: [&str; 4] =
    ["server.properties", "kraft/server.properties", "server.properties.original", "kafka_jaas.conf"];
/// The variables that the guide and weir's messages tell users to add. They apply beside any file.
const ADDED_FOR_WEIR: [&str; 5] = [
    "KAFKA_MEMORY_BUDGET_BYTES",
    "KAFKA_HTTP_LISTENER",
    "KAFKA_LOG_DIRS",
    "KAFKA_LOG_DIRS_AUTO_FORMAT",
    "KAFKA_KAFKA_CONTROLLER_ENABLE",
];

/// The content of a file, or `None` if it is missing or blank.
fn content(path: &str) -> Result<Option<Vec<u8>>, String> {
    let user = rustix::process::geteuid().as_raw();
    match fs::symlink_metadata(path).map_err(|error| error.kind()) {
        Err(ErrorKind::PermissionDenied) => Err(format!(
            "user {user} may not look for {path}; change the permissions of its directories, or the container's user"
        )),
        Err(_) => Ok(None),
        Ok(_) => match Path::new(path).is_file().then(|| fs::read(path)) {
            Some(Ok(bytes)) => Ok(Some(bytes).filter(|it| !it.trim_ascii().is_empty())),
            _ => Err(format!(
                "{path} is not a file that user {user} can read; correct its mount or its permissions"
            )),
        },
    }
}

/// Chooses the properties file and Bitnami's JAAS file.
pub(super) fn choose(container: &mut Container) -> Result<(), String> {
    let dirs = bitnami::config_dirs(container);
    for path in dirs.iter().map(|dir| format!("{dir}/kafka_jaas.conf")) {
        if content(&path).is_ok_and(|it| it.is_some()) {
            // Bitnami names this file after the user's own options.
            let options = container.take("KAFKA_OPTS").unwrap_or_default();
            container.variables.insert(
                "KAFKA_OPTS".into(),
                format!("{options} -Djava.security.auth.login.config={path}").into(),
            );
            break;
        }
    }
    for path in [SHARED, &format!("{}/server.properties", dirs[0]), FALLBACK] {
        let Some(bytes) = content(path)? else { continue };
        container.file = Some((path.into(), bytes.clone()));
        let competing = container.select(|name, value| {
            !ADDED_FOR_WEIR.contains(&name) && configured_property(name, value).is_some()
        });
        let names: Vec<_> = competing.map(|(name, _)| name.to_string_lossy().into_owned()).collect();
        return match path {
            _ if names.is_empty() => Ok(()),
            SHARED => Ok(()),
            FALLBACK => Err(format!(
                "apache/kafka ignores {path} because of {}; remove the file, or mount it at {SHARED} to apply both",
                names.join(" ")
            )),
            _ => replace_variables(container, &names, path, &bytes),
        };
    }
    Ok(())
}

/// Bitnami ignores the variables if it finds its file. Earlier images of weir applied them, so one that secures the broker or
/// locates its data must agree with the file.
fn replace_variables(
    container: &mut Container,
    names: &[String],
    path: &str,
    bytes: &[u8],
) -> Result<(), String> {
    let written = container.parse(bytes)?;
    let compact = |text: &str| text.replace(char::is_whitespace, "");
    let dotted = |text: &str| text.replace(['_', '-'], ".");
    for name in names {
        let value = container.take(name).unwrap_or_default();
        let property = dotted(&configured_property(name, &value).unwrap_or_default());
        let is_vital =
            ["SASL", "SSL", "AUTHORIZER", "_ACL_", "SUPER_USERS"].iter().any(|it| name.contains(it))
                || name.trim_end_matches('S').ends_with("LOG_DIR")
                || ["SASL", "SSL"].iter().any(|it| value.to_uppercase().contains(it));
        let in_file = written.iter().find(|(it, _)| dotted(it) == property).map(|(_, it)| compact(&it.value));
        if is_vital && in_file.unwrap_or_default() != compact(&value) {
            return Err(format!(
                "{path} would replace {name}, but has another value or none; move the setting into the file, or remove one of the two"
            ));
        }
    }
    container
        .warnings
        .push(format!("as in Bitnami's image, {path} replaces these variables: {}", names.join(" ")));
    Ok(())
}

/// Fails unless each of the user's files is read, or is replaced by another file as in the original image.
pub(super) fn refuse_unread(container: &Container) -> Result<(), String> {
    let mounts = volumes::mounted();
    let is_mounted = |path: &str| mounts.iter().any(|it| it == path);
    let mut paths: Vec<_> = [SHARED, FALLBACK].into_iter().chain(NEVER_READ).map(str::to_owned).collect();
    for dir in bitnami::config_dirs(container).iter().map(String::as_str).chain(["/opt/bitnami/kafka/conf"]) {
        paths.extend(BITNAMI_NAMES.map(|name| format!("{dir}/{name}")));
    }
    if is_mounted(GENERATED)
        || is_mounted("/opt/kafka/config") && rustix::fs::access(GENERATED, Access::WRITE_OK).is_err()
    {
        paths.push(GENERATED.to_owned());
    }
    // A script in place of `run` sources the steps itself.
    if !is_mounted("/etc/kafka/docker/run") {
        paths.extend(STEPS.into_iter().filter(|it| is_mounted(it)).map(str::to_owned));
    }
    let is_chosen = |path: &str| container.file_path() == Some(Path::new(path));
    for path in paths {
        if content(&path)?.is_none() || is_chosen(&path) || path == FALLBACK && is_chosen(SHARED) {
            continue;
        }
        let remedy = match path.rsplit('.').next() {
            Some("conf") if container.variable("KAFKA_OPTS").is_some_and(|it| it.contains(&path)) => continue,
            Some("conf") => {
                format!("remove it, or add -Djava.security.auth.login.config={path} to KAFKA_OPTS")
            }
            Some("properties") => format!(
                "remove it, or make \"server {path}\" the container's command. The file then overrides the variables, so first \
                 give it their listeners and security settings, and a log.dirs in the volume"
            ),
            _ => "move its settings to KAFKA_* variables, and remove it".to_owned(),
        };
        return Err(format!("{path} would be ignored; {remedy}"));
    }
    for path in EDITED_STEPS.into_iter().filter(|_| !is_mounted("/etc/confluent/docker/run")) {
        let text = String::from_utf8_lossy(&content(path)?.unwrap_or_default()).into_owned();
        let mut code = text.lines().filter(|it| !it.trim_start().starts_with('#'));
        if let Some((word, remedy)) =
            code.find_map(|line| EDITS.into_iter().find(|(word, _)| line.contains(word)))
        {
            return Err(format!(
                "this image does not run {path}, so its line with `{word}` would be ignored; {remedy}"
            ));
        }
    }
    Ok(())
}

//! Chooses the log directory of a container, so that its data stays where this image or another Kafka image has put it.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

use rustix::fs::{Access, access};
use rustix::io::Errno;
use weir_storage::MetaProperties;
use weir_storage::log_dir::META_PROPERTIES;

use super::Container;
use crate::properties::environment;
use crate::properties::stored::IMAGE_DIRS;
use crate::properties::volumes;

/// Whether one of the comma-separated directories holds a node's data.
fn is_formatted(dirs: &str) -> bool {
    dirs.split(',').any(|dir| Path::new(dir.trim()).join(META_PROPERTIES).exists())
}

/// The cluster to which the comma-separated directories belong.
pub(super) fn cluster_id(dirs: &str) -> Option<String> {
    let mut paths = dirs.split(',').map(|dir| Path::new(dir.trim()).join(META_PROPERTIES));
    paths.find_map(|path| Some(MetaProperties::parse(&std::fs::read(&path).ok()?, &path).ok()?.cluster_id))
}

/// Refuses the data of another user, such as Bitnami's 1001. The directory itself may belong to root, so its owner says nothing.
pub(super) fn check_owner(dirs: &str) -> Result<(), String> {
    let (dir, user) = (dirs.split(',').next().unwrap_or(dirs).trim(), rustix::process::geteuid().as_raw());
    let log = Path::new(dir).join("__cluster_metadata-0");
    match log.metadata().map(|it| it.uid()) {
        Ok(owner) if owner != user && access(&log, Access::WRITE_OK) == Err(Errno::ACCESS) => Err(format!(
            "the data in {dir} belongs to user {owner}, and user {user} cannot write it; run the container with --user \
             {owner} (user: \"{owner}\" in Compose)"
        )),
        _ => Ok(()),
    }
}

/// Returns the log directories, and sets them if the server would choose others.
pub(super) fn choose(container: &mut Container) -> Result<String, String> {
    let own = std::env::current_dir().unwrap_or_default().join("weir-data").display().to_string();
    let Some(dirs) = container.setting("log.dirs").or(container.setting("log.dir")).map(str::to_owned) else {
        let found = if is_formatted(&own) { None } else { of_another_image(container)? };
        let dir = found.map_or(own, str::to_owned);
        if found.is_some() || container.file.is_some() || container.runs_kafka() {
            container.set("log.dirs", &dir);
        }
        return Ok(dir);
    };
    // Confluent's and Bitnami's images have a default for log.dirs, which takes precedence over log.dir.
    let [_, _, defaults @ ..] = IMAGE_DIRS;
    if container.setting("log.dirs").is_none()
        && !is_formatted(&dirs)
        && !is_formatted(&own)
        && let Some(found) = defaults.into_iter().find(|it| is_formatted(it))
    {
        return Err(format!(
            "{found} holds a node's data, but log.dir is {dirs}; set KAFKA_LOG_DIRS to the one that this node must use"
        ));
    }
    let is_given = environment::written_as(&container.overrides, "log.dirs").is_some()
        || !environment::log_dirs(container.select(|_, _| true)).is_empty();
    // Earlier images of weir did not read every mounted file.
    if let Some(file) =
        container.file_path().filter(|_| !is_given && is_formatted(&own) && !is_formatted(&dirs))
    {
        let warning = format!(
            "the data stays in {own}, although {} names {dirs}; to choose, set KAFKA_LOG_DIRS",
            file.display()
        );
        container.warnings.push(warning);
        container.set("log.dirs", &own);
        return Ok(own);
    }
    Ok(dirs)
}

/// The default directory of a Kafka image that has data, or else the one that is on a volume.
fn of_another_image(container: &Container) -> Result<Option<&'static str>, String> {
    let mounts = volumes::mounted();
    let is_on_volume = |dir: &str| mounts.iter().any(|point| Path::new(dir).starts_with(point));
    let has_data = |dir: &str| is_formatted(dir) && (container.has_kafka || is_on_volume(dir));
    let [unconfigured, configured, confluent, bitnami] = IMAGE_DIRS;
    // apache/kafka uses one directory without any setting, and another otherwise.
    let apache = match container.setting("process.roles") {
        Some(_) => [configured, unconfigured],
        None => [unconfigured, configured],
    };
    let only = |what: &str, applies: &dyn Fn(&str) -> bool| {
        let others = [confluent, bitnami].into_iter().filter(|it| applies(it));
        let found: Vec<_> = apache.into_iter().find(|it| applies(it)).into_iter().chain(others).collect();
        match found.len() {
            0 | 1 => Ok(found.first().copied()),
            _ => Err(format!(
                "{} {what}; set KAFKA_LOG_DIRS to the one that this node must use",
                found.join(" and ")
            )),
        }
    };
    match only("each hold a node's data", &has_data)? {
        None => only("are each on a volume", &is_on_volume),
        found => Ok(found),
    }
}

//! Finds a volume that was mounted for a Kafka image's default data directory, which is not weir's.

use std::path::Path;

use weir_metadata::properties::{Note, NoteLevel, keys};

use super::stored::IMAGE_DIRS;

/// Mount points that machines have for reasons other than storing Kafka's data.
const SYSTEM_MOUNTS: [&str; 4] = ["/", "/tmp", "/var", "/var/lib"];

/// The mount points of this process that may be a container's volumes.
pub(super) fn mounted() -> Vec<String> {
    let mounts = std::fs::read("/proc/self/mountinfo").unwrap_or_default();
    points(&String::from_utf8_lossy(&mounts)).map(str::to_owned).collect()
}

fn points(mountinfo: &str) -> impl Iterator<Item = &str> + Clone {
    let points = mountinfo.lines().filter_map(|line| line.split(' ').nth(4));
    points.filter(|point| point.starts_with('/') && !SYSTEM_MOUNTS.contains(point))
}

/// A warning for each volume at a Kafka image's data directory, for a server that writes to `log_dir` because
/// nothing sets `log.dirs`.
pub(super) fn unused(log_dir: &str) -> Vec<Note> {
    let mounts = std::fs::read("/proc/self/mountinfo").unwrap_or_default();
    let log_dir = std::path::absolute(log_dir).unwrap_or_else(|_| log_dir.into());
    unused_among(&String::from_utf8_lossy(&mounts), &log_dir)
}

fn unused_among(mountinfo: &str, log_dir: &Path) -> Vec<Note> {
    let points = points(mountinfo).filter(|point| !log_dir.starts_with(point));
    let warning = |dir: &str| {
        let point = points.clone().find(|point| Path::new(dir).starts_with(point))?;
        let text = format!(
            "a volume is mounted at {point}, where a Kafka image keeps its data, but this server writes to {}, NOT to that \
             volume; to use it, set KAFKA_LOG_DIRS={dir} and move any data there",
            log_dir.display()
        );
        Some(Note { level: NoteLevel::Warning, property: keys::LOG_DIRS.name.to_owned(), text })
    };
    IMAGE_DIRS.into_iter().filter_map(warning).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_volume_for_an_images_data_that_the_server_does_not_use_is_reported() {
        let warnings = |point: &str, log_dir: &str| {
            let mountinfo =
                format!("1 0 8:1 / / rw - ext4 /dev/a rw\nshort\n2 1 8:2 /v {point} rw - ext4 /dev/b rw\n");
            unused_among(&mountinfo, Path::new(log_dir))
        };
        for (point, dir) in [
            ("/bitnami", "/bitnami/kafka/data"),
            ("/bitnami/kafka", "/bitnami/kafka/data"),
            ("/var/lib/kafka/data", "/var/lib/kafka/data"),
            ("/tmp/kraft-combined-logs", "/tmp/kraft-combined-logs"),
        ] {
            let found = warnings(point, "/var/lib/weir/weir-data");
            assert!(
                matches!(&found[..], [only] if only.text.contains(&format!("KAFKA_LOG_DIRS={dir} "))),
                "{found:?}"
            );
        }
        for point in ["/tmp", "/var/lib", "/var/lib/weir", "/bitnami/kafka/config", "/bit", ""] {
            assert_eq!(warnings(point, "/var/lib/weir/weir-data"), []);
        }
        assert_eq!(warnings("/tmp/kafka-logs", "/tmp/kafka-logs"), []);
    }
}

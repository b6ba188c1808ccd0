//! Lists the defaults that are safer than Kafka's and than those of weir 0.7.0, where they affect this node.

use weir_metadata::image::{MetadataImage, resource_type};
use weir_metadata::properties::{BrokerConfig, Origin, keys};

use super::{Report, abbreviated_list};
use crate::server::privacy;

const ID: &str = "defaults";
const DEAD_LETTER_TOPIC: &str = "errors.deadletterqueue.topic.name";
const HDFS_FALLBACK: &str = "rsm.config.hdfs.conf.ipc.client.fallback-to-simple-auth-allowed";

pub(super) fn list(config: &BrokerConfig, image: &MetadataImage, report: &mut Report) {
    if config.written().get("listeners").is_some_and(|it| it.origin == Origin::Embedded) {
        let text = "listeners is not set, so weir listens only on 127.0.0.1; for all interfaces, write listeners=PLAINTEXT://:9092";
        report.warn(ID, text);
    }
    if privacy::has_public_partitions(config) {
        report.warn(
            ID,
            "other local users can read the partitions' directories, and weir will take that access away",
        );
    }
    let show_names = keys::HTTP_SHOW_NAMES;
    if config.has_authorizer() && config.written().get(show_names.name).is_none() {
        let text = format!(
            "with an authorizer, /metrics has no series for single topics and partitions, except for local requests to a \
             loopback http.listener; to keep them, set {}=metrics",
            show_names.name
        );
        report.warn(ID, text);
    }
    if !image.security().credentials().is_empty() {
        report.warn(ID, "deleting a SCRAM user closes that user's connections");
    }
    if image.topics().by_name("__transaction_state").is_some() {
        let text = "after a transactional id has expired or was evicted, its old producer may get PRODUCER_FENCED, and the \
                    application must then create a new one";
        report.warn(ID, text);
    }
    let groups = image.configs().resources(resource_type::GROUP);
    let groups: Vec<&str> =
        groups.filter(|(_, it)| it.contains_key(DEAD_LETTER_TOPIC)).map(|(name, _)| name).collect();
    if !groups.is_empty() {
        let groups = abbreviated_list(groups);
        report.warn(
            ID,
            format!(
                "a dead letter that cannot be written stays pending, and can stop the share groups {groups}"
            ),
        );
    }
    let is_hdfs = config
        .written()
        .get(keys::REMOTE_LOG_STORAGE_URL.name)
        .is_some_and(|it| it.value.trim().starts_with("hdfs:"));
    if is_hdfs && config.written().get(HDFS_FALLBACK).is_none() {
        let text = format!(
            "as in Hadoop, a client with Kerberos refuses a NameNode without it; to allow that, set {HDFS_FALLBACK}=true"
        );
        report.warn(ID, text);
    }
}

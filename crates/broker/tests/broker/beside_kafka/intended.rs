//! Lists how the responses of weir and Kafka may differ: fields whose values mean nothing to the other broker, unordered
//! lists, and intended differences, each with its reason. An entry that is no longer needed fails the test.

use weir_protocol::messages::ApiKey;

use super::value::Difference;

/// Identifies a field in the responses of one Kafka API, for some or all test scenarios.
#[derive(Debug)]
pub(crate) struct Place {
    api: ApiKey,
    /// The prefix of the names of the test scenarios to which this entry applies; empty for all scenarios.
    scene: &'static str,
    /// The field's path from the root of the response, with `[]` for each element of a list.
    pub(crate) path: &'static str,
}

impl Place {
    pub(crate) fn applies(&self, api: ApiKey, scene: &str) -> bool {
        self.api == api && scene.starts_with(self.scene)
    }
}

const fn place(api: ApiKey, path: &'static str) -> Place {
    Place { api, scene: "", path }
}

/// An intended difference between Kafka's and weir's responses.
#[derive(Debug)]
pub(crate) struct Intended {
    api: ApiKey,
    /// The prefix of the names of the test scenarios in which this difference occurs.
    scene: &'static str,
    /// The path of the differing field from the response's root, with `[]` for each list element and `!` after an element
    /// that only one broker returns. It also covers everything below that field; an empty path covers the whole response.
    path: &'static str,
    /// The prefix of the value that Kafka returns in the differing field.
    kafka: &'static str,
    /// The value that weir returns in the differing field must start with this text.
    weir: &'static str,
    /// Whether the difference occurs in every run. One that depends on timing may not.
    pub(crate) is_certain: bool,
    #[allow(dead_code, reason = "for the reader")]
    reason: &'static str,
}

impl Intended {
    /// Whether Kafka is known to send no response to this test request.
    pub(crate) fn is_silence(&self, api: ApiKey, scene: &str) -> bool {
        self.api == api && scene.starts_with(self.scene) && self.kafka == "does not respond"
    }

    pub(crate) fn covers(&self, api: ApiKey, scene: &str, difference: &Difference) -> bool {
        let below = difference.path.strip_prefix(self.path);
        self.api == api
            && scene.starts_with(self.scene)
            && below.is_some_and(|below| self.path.is_empty() || below.is_empty() || below.starts_with('.'))
            && difference.kafka.starts_with(self.kafka)
            && difference.weir.starts_with(self.weir)
    }
}

/// The response fields whose values differ between servers and between runs. The comparison checks only whether each has a
/// value.
pub(crate) static MASKED: &[Place] = &[
    place(ApiKey::CreateTopics, "topics[].topic_id"),
    place(ApiKey::DescribeCluster, "cluster_id"),
    place(ApiKey::DescribeCluster, "brokers[].port"),
    place(ApiKey::DescribeConfigs, "results[].configs[].documentation"),
    place(ApiKey::DescribeLogDirs, "results[].total_bytes"),
    place(ApiKey::DescribeLogDirs, "results[].usable_bytes"),
    place(ApiKey::DescribeProducers, "topics[].partitions[].active_producers[].producer_id"),
    place(ApiKey::DescribeProducers, "topics[].partitions[].active_producers[].last_timestamp"),
    place(ApiKey::Fetch, "responses[].partitions[].records[].producer_id"),
    place(ApiKey::Fetch, "session_id"),
    place(ApiKey::FindCoordinator, "coordinators[].port"),
    place(ApiKey::FindCoordinator, "port"),
    place(ApiKey::InitProducerId, "producer_id"),
    place(ApiKey::EndTxn, "producer_id"),
    place(ApiKey::DescribeTransactions, "transaction_states[].producer_id"),
    place(ApiKey::DescribeTransactions, "transaction_states[].transaction_start_time_ms"),
    place(ApiKey::ListTransactions, "transaction_states[].producer_id"),
    place(ApiKey::Metadata, "brokers[].port"),
    place(ApiKey::Metadata, "cluster_id"),
    place(ApiKey::Produce, "responses[].partition_responses[].log_append_time_ms"),
    place(ApiKey::ApiVersions, "finalized_features_epoch"),
    place(ApiKey::DescribeQuorum, "nodes[].listeners[].port"),
    place(ApiKey::DescribeQuorum, "topics[].partitions[].high_watermark"),
    place(ApiKey::DescribeQuorum, "topics[].partitions[].current_voters[].log_end_offset"),
    place(ApiKey::DescribeQuorum, "topics[].partitions[].current_voters[].last_fetch_timestamp"),
    place(ApiKey::DescribeQuorum, "topics[].partitions[].current_voters[].last_caught_up_timestamp"),
    place(ApiKey::DescribeQuorum, "topics[].partitions[].leader_epoch"),
    // Append times are not compared, because Kafka and weir do not append in the same millisecond.
    Place {
        api: ApiKey::ListOffsets,
        scene: "offsets-append-time at ",
        path: "topics[].partitions[].timestamp",
    },
];

/// Lists whose order means nothing: Kafka's comes from its hash tables.
pub(crate) static UNORDERED: &[Place] = &[
    place(ApiKey::AlterClientQuotas, "entries[].entity"),
    place(ApiKey::ApiVersions, "supported_features"),
    place(ApiKey::DescribeClientQuotas, "entries[].entity"),
    place(ApiKey::DescribeClientQuotas, "entries"),
    place(ApiKey::AddPartitionsToTxn, "results_by_topic_v3_and_below[].results_by_partition"),
    place(ApiKey::AddPartitionsToTxn, "results_by_transaction[].topic_results[].results_by_partition"),
    place(ApiKey::DescribeTransactions, "transaction_states[].topics[].partitions"),
    place(ApiKey::ListTransactions, "transaction_states"),
    place(ApiKey::WriteTxnMarkers, "markers[].topics[].partitions"),
    place(ApiKey::ConsumerGroupDescribe, "groups[].members"),
    place(ApiKey::CreatePartitions, "results"),
    place(ApiKey::CreateTopics, "topics"),
    place(ApiKey::DeleteTopics, "responses"),
    place(ApiKey::DescribeLogDirs, "results[].topics"),
    place(ApiKey::DescribeLogDirs, "results[].topics[].partitions"),
    place(ApiKey::DescribeProducers, "topics[].partitions[].active_producers"),
    place(ApiKey::DeleteGroups, "results"),
    place(ApiKey::DeleteRecords, "topics"),
    place(ApiKey::DeleteRecords, "topics[].partitions"),
    place(ApiKey::Fetch, "responses"),
    place(ApiKey::Fetch, "responses[].partitions"),
    place(ApiKey::DescribeGroups, "groups[].members"),
    place(ApiKey::JoinGroup, "members"),
    place(ApiKey::ListConfigResources, "config_resources"),
    place(ApiKey::ListGroups, "groups"),
    place(ApiKey::ListOffsets, "topics"),
    place(ApiKey::ListOffsets, "topics[].partitions"),
    place(ApiKey::Metadata, "topics"),
    place(ApiKey::OffsetCommit, "topics"),
    place(ApiKey::OffsetCommit, "topics[].partitions"),
    place(ApiKey::OffsetDelete, "topics"),
    place(ApiKey::OffsetDelete, "topics[].partitions"),
    place(ApiKey::OffsetFetch, "groups[].topics"),
    place(ApiKey::OffsetFetch, "groups[].topics[].partitions"),
    place(ApiKey::OffsetFetch, "topics"),
    place(ApiKey::OffsetFetch, "topics[].partitions"),
    place(ApiKey::Produce, "responses"),
    place(ApiKey::Produce, "responses[].partition_responses"),
    place(ApiKey::DescribeUserScramCredentials, "results"),
    place(ApiKey::ElectLeaders, "replica_election_results"),
];

/// A value prefix that matches any string, for error messages that Kafka and weir word differently.
pub(crate) const WORDS: &str = "\"";

/// Declares an intended difference between Kafka's and weir's responses.
pub(crate) const fn intended(
    (api, scene): (ApiKey, &'static str),
    path: &'static str,
    (kafka, weir): (&'static str, &'static str),
    reason: &'static str,
) -> Intended {
    Intended { api, scene, path, kafka, weir, reason, is_certain: true }
}

/// Declares an intended difference that depends on timing, and so may be absent from a run.
const fn at_times(
    subject: (ApiKey, &'static str),
    path: &'static str,
    sides: (&'static str, &'static str),
    reason: &'static str,
) -> Intended {
    let mut intended = intended(subject, path, sides, reason);
    intended.is_certain = false;
    intended
}

/// The intended differences between weir's responses and those of Kafka 4.4.
pub(crate) static INTENDED: &[Intended] = &[
    intended(
        (ApiKey::ShareGroupHeartbeat, "an absent group"),
        "error_message",
        (WORDS, WORDS),
        "one text for all types of group",
    ),
    intended(
        (ApiKey::StreamsGroupHeartbeat, "an absent group"),
        "error_message",
        (WORDS, WORDS),
        "one text for all types of group",
    ),
    intended(
        (ApiKey::StreamsGroupTopologyDescriptionUpdate, "an absent group"),
        "error_message",
        (WORDS, WORDS),
        "says that weir cannot load the plug-in",
    ),
    intended(
        (ApiKey::AlterShareGroupOffsets, "an empty group id"),
        "error_message",
        (WORDS, "null"),
        "Kafka repeats the code's own text",
    ),
    intended(
        (ApiKey::CreateTopics, "create \"many-partitions\""),
        "topics[].error_message",
        (WORDS, WORDS),
        "names the limit",
    ),
    intended(
        (ApiKey::CreateTopics, "create \"very-many-partitions\""),
        "topics[].error_message",
        (WORDS, WORDS),
        "names the limit",
    ),
    intended(
        (ApiKey::CreateTopics, "create \"two-replicas\""),
        "topics[].error_message",
        (WORDS, WORDS),
        "cordoned directories are not the cause",
    ),
    intended(
        (ApiKey::CreateTopics, "create \"three-replicas\""),
        "topics[].error_message",
        (WORDS, WORDS),
        "cordoned directories are not the cause",
    ),
    intended(
        (ApiKey::CreateTopics, "create \"int-overflow\""),
        "topics[].error_message",
        (WORDS, WORDS),
        "names the limit",
    ),
    intended(
        (ApiKey::CreateTopics, "create \"bad-throttled\""),
        "topics[].error_message",
        (WORDS, WORDS),
        "shows the value as it was written",
    ),
    intended(
        (ApiKey::CreateTopics, "create \"format-version\""),
        "topics[]",
        ("", ""),
        "a topic config that 3.9 knows is taken without effect, so that its tools work",
    ),
    intended(
        (ApiKey::Metadata, "created by being asked for"),
        "topics[]",
        ("", ""),
        "the topic is there before the response; Kafka has the client ask again",
    ),
    at_times(
        (ApiKey::Metadata, "a name that collides, created by being asked for"),
        "topics[]",
        ("", ""),
        "as above",
    ),
    intended(
        (ApiKey::CreatePartitions, "extend to far too many"),
        "results[].error_message",
        (WORDS, WORDS),
        "names the limit",
    ),
    intended(
        (ApiKey::CreatePartitions, "extend to the most"),
        "results[].error_message",
        (WORDS, WORDS),
        "names the limit",
    ),
    intended(
        (ApiKey::Produce, ""),
        "responses[].partition_responses[].error_message",
        ("null", WORDS),
        "says what is wrong, where Kafka leaves it at the code",
    ),
    intended(
        (ApiKey::Produce, ""),
        "responses[].partition_responses[].error_message",
        (WORDS, WORDS),
        "names the record, the value and the limit",
    ),
    intended(
        (ApiKey::Produce, ""),
        "responses[].partition_responses[].record_errors[].batch_index_error_message",
        (WORDS, WORDS),
        "names the value and the limit",
    ),
    intended(
        (ApiKey::Produce, "corrupt compression: "),
        "responses[].partition_responses[].error_code",
        ("UNKNOWN_SERVER_ERROR", ""),
        "Kafka falls over what cannot be inflated; weir names it",
    ),
    intended(
        (ApiKey::Produce, "bytes behind: "),
        "responses[].partition_responses[].error_code",
        ("", "INVALID_RECORD"),
        "a partition's field holds one batch and nothing else; Kafka drops the start of a second one in silence, and takes other bytes for corruption that is worth sending again",
    ),
    intended(
        (ApiKey::Produce, "bytes behind: "),
        "responses[].partition_responses[].base_offset",
        ("", "-1"),
        "as above",
    ),
    intended(
        (ApiKey::Produce, "bytes behind: "),
        "responses[].partition_responses[].log_start_offset",
        ("0", "-1"),
        "as above",
    ),
    intended(
        (ApiKey::Produce, "a broker's header: "),
        "responses[].partition_responses[].error_code",
        ("NONE", "INVALID_RECORD"),
        "what only brokers write into a header is refused: stored as it is, it would mean something else",
    ),
    intended(
        (ApiKey::Produce, "a broker's header: "),
        "responses[].partition_responses[].base_offset",
        ("", "-1"),
        "as above",
    ),
    intended(
        (ApiKey::Produce, "twice: "),
        "responses[].partition_responses",
        ("", ""),
        "both batches are appended and acknowledged; Kafka keeps one and drops the other in silence",
    ),
    intended((ApiKey::Produce, "twice: "), "responses", ("", ""), "as above"),
    intended(
        (ApiKey::Produce, "corrupt compression: an unknown codec"),
        "responses[].partition_responses[].log_start_offset",
        ("-1", "0"),
        "Kafka looks at the codec before the log in old versions only",
    ),
    intended(
        (ApiKey::DeleteRecords, "delete records of a partition twice"),
        "topics[].partitions",
        ("1 ", "2 "),
        "each entry of a list gets a result",
    ),
    intended(
        (ApiKey::DeleteRecords, "delete records of no partitions"),
        "topics",
        ("0 ", "1 "),
        "each entry of a list gets a result",
    ),
    intended(
        (ApiKey::ListOffsets, "a partition twice"),
        "topics[].partitions",
        ("2 ", "3 "),
        "each entry of a list gets a result",
    ),
    intended(
        (ApiKey::ListOffsets, "a topic twice"),
        "topics",
        ("1 ", "2 "),
        "each entry of a list gets a result",
    ),
    intended(
        (ApiKey::ListOffsets, "no partitions"),
        "topics",
        ("0 ", "1 "),
        "each entry of a list gets a result",
    ),
    intended(
        (ApiKey::ListOffsets, "isolation level 2"),
        "topics[]",
        ("", ""),
        "an unknown isolation level reads uncommitted; Kafka fails with UNKNOWN_SERVER_ERROR",
    ),
    intended(
        (ApiKey::DeleteGroups, "what refused joins leave"),
        "results[]",
        ("NONE", "GROUP_ID_NOT_FOUND"),
        "a refused join leaves no empty group behind",
    ),
    intended(
        (ApiKey::ListOffsets, "offsets-cut at -3"),
        "topics[].partitions[].offset",
        ("2", "5"),
        "never a record that was deleted",
    ),
    intended(
        (ApiKey::Produce, "no partitions"),
        "responses",
        ("0 ", "1 "),
        "each entry of a list gets a result",
    ),
    intended(
        (ApiKey::Fetch, "one twice"),
        "responses[].partitions",
        ("1 ", "2 "),
        "each entry of a list gets a result",
    ),
    intended(
        (ApiKey::Fetch, "isolation level "),
        "",
        ("", ""),
        "an unknown isolation level reads uncommitted; Kafka fails with UNKNOWN_SERVER_ERROR",
    ),
    intended(
        (ApiKey::Fetch, "at most -1"),
        "responses[]",
        ("", ""),
        "a limit below 0 counts as 0; Kafka fails with UNKNOWN_SERVER_ERROR",
    ),
    intended(
        (ApiKey::Metadata, "by name and by id"),
        "topics",
        ("1 ", "2 "),
        "all that is asked for is returned; Kafka forgets the names where it finds an id",
    ),
    intended(
        (ApiKey::Metadata, "by nothing"),
        "",
        ("", ""),
        "a topic without name and id is unknown; Kafka fails with UNKNOWN_SERVER_ERROR",
    ),
    intended(
        (ApiKey::DescribeTopicPartitions, "describe invalid ones"),
        "",
        ("", ""),
        "one invalid name does not spoil the others; Kafka fails with UNKNOWN_SERVER_ERROR",
    ),
    intended(
        (ApiKey::DescribeConfigs, "describe 4 \"7\""),
        "results[].configs[]!",
        ("absent", "{name: \"skip.corrupt.coordinator.batches"),
        "a property of weir's own",
    ),
    intended(
        (ApiKey::DescribeConfigs, "describe 4 \"7\""),
        "results[].configs[]!",
        ("absent", "{name: \"http.listener"),
        "a property of weir's own",
    ),
    intended(
        (ApiKey::DescribeConfigs, "describe 4 \"7\""),
        "results[].configs[]!",
        ("absent", "{name: \"http.show.names"),
        "a property of weir's own",
    ),
    intended(
        (ApiKey::DescribeConfigs, "describe 4 \"7\""),
        "results[].configs[]!",
        ("absent", "{name: \"http.state.listener"),
        "a property of weir's own",
    ),
    intended(
        (ApiKey::DescribeConfigs, "describe 4 \"7\""),
        "results[].configs[]!",
        ("absent", "{name: \"max."),
        "a property of weir's own",
    ),
    intended(
        (ApiKey::DescribeConfigs, "describe 4 \"7\""),
        "results[].configs[]!",
        ("absent", "{name: \"memory.budget.bytes"),
        "a property of weir's own",
    ),
    intended(
        (ApiKey::DescribeConfigs, "describe 4 \"7\""),
        "results[].configs[]!",
        ("absent", "{name: \"receive.stall.timeout.ms"),
        "a property of weir's own",
    ),
    intended(
        (ApiKey::DescribeConfigs, "describe 4 \"7\""),
        "results[].configs[]!",
        ("absent", "{name: \"replica.backpressure.enable"),
        "a property of weir's own",
    ),
    intended(
        (ApiKey::DescribeConfigs, "describe 4 \"7\""),
        "results[].configs[]!",
        ("absent", "{name: \"log.dir.hang.timeout.ms"),
        "a property of weir's own",
    ),
    intended(
        (ApiKey::DescribeConfigs, "describe 4 \"7\""),
        "results[].configs[]!",
        ("absent", "{name: \"initial.controllers"),
        "a property of weir's own",
    ),
    intended(
        (ApiKey::DescribeConfigs, "describe 4 \"7\""),
        "results[].configs[]!",
        ("absent", "{name: \"kafka.controller."),
        "a property of weir's own",
    ),
    intended(
        (ApiKey::DescribeConfigs, "describe 4 \"7\""),
        "results[].configs[]!",
        ("absent", "{name: \"kafka.jvm.options"),
        "a property of weir's own",
    ),
    intended(
        (ApiKey::DescribeConfigs, "describe 4 \"7\""),
        "results[].configs[]!",
        ("absent", "{name: \"kafka.libs"),
        "a property of weir's own",
    ),
    intended(
        (ApiKey::DescribeConfigs, "describe 4 \"7\""),
        "results[].configs[]!",
        ("absent", "{name: \"kafka.provider."),
        "a property of weir's own",
    ),
    intended(
        (ApiKey::DescribeConfigs, "describe 4 \"7\""),
        "results[].configs[]!",
        ("absent", "{name: \"logging.level"),
        "a property of weir's own",
    ),
    intended(
        (ApiKey::DescribeConfigs, "describe 4 \"7\""),
        "results[].configs[]!",
        ("absent", "{name: \"remote.log.storage.plugin."),
        "a property of weir's own",
    ),
    intended(
        (ApiKey::DescribeConfigs, "describe 4 \"7\""),
        "results[].configs[]!",
        ("absent", "{name: \"scrub.bytes.per.second"),
        "a property of weir's own",
    ),
    intended(
        (ApiKey::DescribeConfigs, "describe 4 \"7\""),
        "results[].configs[]!",
        ("absent", "{name: \"socket.buffers.max.bytes"),
        "a property of weir's own",
    ),
    intended(
        (ApiKey::DescribeConfigs, "describe 4 \"7\""),
        "results[].configs[]!",
        ("absent", "{name: \"log.dirs.auto.format"),
        "a property of weir's own",
    ),
    intended(
        (ApiKey::DescribeConfigs, "describe 4 \"7\""),
        "results[].configs[]!",
        ("absent", "{name: \"cluster.id"),
        "a property of weir's own",
    ),
    intended(
        (ApiKey::DescribeConfigs, "describe 4 \"7\""),
        "results[].configs[]!",
        ("absent", "{name: \"dynamic.config.ignore"),
        "a property of weir's own",
    ),
    intended(
        (ApiKey::DescribeConfigs, "describe 4 \"7\""),
        "results[].configs[]!",
        ("absent", "{name: \"log.dirs.format.release"),
        "a property of weir's own",
    ),
    intended(
        (ApiKey::DescribeConfigs, "describe 4 \"7\""),
        "results[].configs[]!",
        ("absent", "{name: \"remote.log.cache."),
        "a property of weir's own",
    ),
    intended(
        (ApiKey::DescribeConfigs, "describe 4 \"7\""),
        "results[].configs[]!",
        ("absent", "{name: \"remote.log.storage.url"),
        "a property of weir's own",
    ),
    intended(
        (ApiKey::DescribeConfigs, "describe 4 \"7\""),
        "results[].configs[]!",
        ("absent", "{name: \"ssl.crl.location"),
        "a property of weir's own",
    ),
    intended(
        (ApiKey::DescribeConfigs, "describe 4 \"7\""),
        "results[].configs[]!",
        ("absent", "{name: \"sasl.jaas.config.file"),
        "a property of weir's own",
    ),
    intended(
        (ApiKey::DescribeConfigs, "describe 4 \"7\""),
        "results[].configs[]!",
        ("absent", "{name: \"sasl.server.authentication.timeout.ms"),
        "a property of weir's own",
    ),
    intended(
        (ApiKey::DescribeConfigs, "describe 4 \"7\""),
        "results[].configs[].value",
        ("\"50\"", "\"1024\""),
        "socket.listen.backlog.size has a default that clients which all come back at once fit in",
    ),
    intended(
        (ApiKey::DescribeConfigs, "describe 4 \"7\""),
        "results[].configs[].synonyms[].value",
        ("\"50\"", "\"1024\""),
        "as above",
    ),
    intended(
        (ApiKey::DescribeConfigs, "describe 4 \"7\""),
        "results[].configs[].value",
        ("\"2147483647\"", "\""),
        "max.connections has the default that the memory budget has capacity for",
    ),
    intended(
        (ApiKey::DescribeConfigs, "describe 4 \"7\""),
        "results[].configs[].synonyms[].value",
        ("\"2147483647\"", "\""),
        "as above",
    ),
    intended(
        (ApiKey::DescribeConfigs, "describe 4 \"7\""),
        "results[].configs[].value",
        ("\"102400\"", "\"-1\""),
        "the buffers of a connection grow with its traffic: socket.{receive,send}.buffer.bytes",
    ),
    intended(
        (ApiKey::DescribeConfigs, "describe 4 \"7\""),
        "results[].configs[].synonyms[].value",
        ("\"102400\"", "\"-1\""),
        "as above",
    ),
    intended(
        (ApiKey::DescribeConfigs, "describe 4 \"7\""),
        "results[].configs[].synonyms",
        ("1 elements", "2 elements, only here: [{name: \"node.id\""),
        "node.id has a default, so that a server starts without a file",
    ),
    intended(
        (ApiKey::DescribeConfigs, "describe 4 \"7\""),
        "results[].configs[].synonyms",
        ("1 elements", "2 elements, only here: [{name: \"controller.listener.names\""),
        "as above",
    ),
    intended(
        (ApiKey::DescribeConfigs, "describe 4 \"7\""),
        "results[].configs[].synonyms",
        ("1 elements", "2 elements, only here: [{name: \"process.roles\""),
        "as above",
    ),
    intended(
        (ApiKey::DescribeConfigs, "describe 4 \"7\""),
        "results[].configs[].value",
        ("\"7@127.0.0.1:", "\"7@127.0.0.1:"),
        "ports",
    ),
    intended(
        (ApiKey::DescribeConfigs, "describe 4 \"7\""),
        "results[].configs[].value",
        ("\"PLAINTEXT://127.0.0.1:", "\"PLAINTEXT://127.0.0.1:"),
        "ports",
    ),
    intended(
        (ApiKey::DescribeConfigs, "describe 4 \"7\""),
        "results[].configs[].synonyms[].value",
        ("\"7@127.0.0.1:", "\"7@127.0.0.1:"),
        "ports",
    ),
    intended(
        (ApiKey::DescribeConfigs, "describe 4 \"7\""),
        "results[].configs[].synonyms[].value",
        ("\"PLAINTEXT://127.0.0.1:", "\"PLAINTEXT://127.0.0.1:"),
        "ports",
    ),
    intended(
        (ApiKey::DescribeConfigs, "describe 4 \"7\""),
        "results[].configs[].read_only",
        ("false", "true"),
        "only a restart changes listeners",
    ),
    intended(
        (ApiKey::DescribeConfigs, "describe 8 \"7\""),
        "results[].configs[]!",
        ("{name: \"", "absent"),
        "the loggers have other names",
    ),
    intended(
        (ApiKey::DescribeConfigs, "describe 8 \"7\""),
        "results[].configs[].read_only",
        ("false", "true"),
        "the test, which embeds the server, does not let it alter log levels",
    ),
    intended(
        (ApiKey::DescribeConfigs, "describe the unknown kind "),
        "results[].error_message",
        (WORDS, WORDS),
        "names the kind",
    ),
    intended(
        (ApiKey::AlterConfigs, "alter one twice"),
        "",
        ("does not respond", ""),
        "each resource is refused; Kafka never responds",
    ),
    intended(
        (ApiKey::IncrementalAlterConfigs, "increment: an unknown operation"),
        "responses[]",
        ("", ""),
        "names the operation; Kafka fails with UNKNOWN_SERVER_ERROR",
    ),
    intended(
        (ApiKey::IncrementalAlterConfigs, "increment: a negative operation"),
        "responses[]",
        ("", ""),
        "as above",
    ),
    intended(
        (ApiKey::IncrementalAlterConfigs, "increment broker \"7\": set what is not dynamic"),
        "responses[]",
        ("", ""),
        "a config that 3.9 knows is told from one that nobody knows",
    ),
    intended(
        (ApiKey::IncrementalAlterConfigs, "increment broker \"\": set what is per broker for all"),
        "responses[].error_message",
        (WORDS, WORDS),
        "only a restart changes listeners",
    ),
    intended(
        (ApiKey::IncrementalAlterConfigs, "increment: append to a subscription"),
        "responses[]",
        ("", ""),
        "its lists grow; Kafka does not know that they are lists",
    ),
    intended(
        (ApiKey::IncrementalAlterConfigs, "increment: set a subscription too low"),
        "responses[].error_message",
        (WORDS, WORDS),
        "the words of every other number that is too low",
    ),
    intended(
        (ApiKey::IncrementalAlterConfigs, "increment: worse match of a subscription"),
        "responses[]",
        ("", ""),
        "Java's regular expressions are not read",
    ),
    intended(
        (ApiKey::ApiVersions, ""),
        "api_keys",
        ("77 elements", "7"),
        "not all APIs are served yet, and some in versions that only 3.9 has",
    ),
    intended(
        (ApiKey::ApiVersions, ""),
        "supported_features[].min_version",
        ("7", "21"),
        "served from 3.9 on",
    ),
    intended(
        (ApiKey::ConsumerGroupHeartbeat, "disabled"),
        "error_message",
        ("", WORDS),
        "says how to enable the protocol",
    ),
    intended(
        (ApiKey::ConsumerGroupHeartbeat, "a wrong expression"),
        "error_message",
        (WORDS, WORDS),
        "the reason is that of another library",
    ),
    intended(
        (ApiKey::DescribeQuorum, ""),
        "nodes[].listeners[].name",
        ("\"CONTROLLER\"", "\"PLAINTEXT\""),
        "the controller is in this process and has no listener of its own",
    ),
    intended(
        (ApiKey::UpdateFeatures, "update features [(\"metadata.version\", 999, 1)]"),
        "error_message",
        (WORDS, WORDS),
        "served from 3.9 on",
    ),
    intended(
        (ApiKey::UpdateFeatures, "update features [(\"metadata.version\", 1, 1)]"),
        "error_message",
        (WORDS, WORDS),
        "served from 3.9 on",
    ),
    intended(
        (ApiKey::UpdateFeatures, "update features [(\"metadata.version\", 0, 3)]"),
        "error_message",
        (WORDS, WORDS),
        "served from 3.9 on",
    ),
    intended(
        (ApiKey::UpdateFeatures, "update features "),
        "results[].error_message",
        ("\"NONE\"", "null"),
        "no error has no message",
    ),
    intended(
        (ApiKey::UpdateFeatures, "update features one twice: "),
        "",
        ("", ""),
        "a feature that is given twice is refused; Kafka takes one of them",
    ),
];

# A configuration of Datadog's OpenMetrics check that gives weir's metrics the names of Datadog's Kafka integration, so that
# existing monitors and dashboards keep working. On each weir broker, install it as conf.d/openmetrics.d/weir.yaml and remove
# conf.d/kafka.d/conf.yaml, whose check needs JMX. The kafka_consumer check needs no change.
#
# The check renames a metric regardless of its labels, so each instance selects other series with raw_line_filters.
# ZooKeeper's metrics and jvm.* have no counterpart.
init_config: {}

instances:
  # The totals of the broker, and Produce requests.
  - openmetrics_endpoint: &endpoint http://localhost:9404/metrics
    namespace: kafka
    tag_by_endpoint: false
    # Datadog reserves the tag version.
    rename_labels: &renamed {version: api_version}
    exclude_labels: [request, quantile, delayedOperation, clientid]
    raw_line_filters:
      - '[{,]topic="'
      - '[{,]request="(?!Produce")'
      - '[{,]quantile="(?!0\.99")'
      - '[{,]delayedOperation="(?!Produce")'
    metrics:
      - kafka_server_brokertopicmetrics_bytesin: {name: net.bytes_in.rate, type: rate}
      - kafka_server_brokertopicmetrics_bytesout: {name: net.bytes_out.rate, type: rate}
      - kafka_server_brokertopicmetrics_bytesrejected: {name: net.bytes_rejected.rate, type: rate}
      - kafka_server_brokertopicmetrics_messagesin: {name: messages_in.rate, type: rate}
      - kafka_server_brokertopicmetrics_failedfetchrequests: {name: request.fetch.failed.rate, type: rate}
      - kafka_server_brokertopicmetrics_failedproducerequests: {name: request.produce.failed.rate, type: rate}
      - kafka_network_requestmetrics_requests: {name: request.produce.rate, type: rate}
      - kafka_network_requestmetrics_totaltimems: request.produce.time.99percentile
      - kafka_network_requestmetrics_totaltimems_mean: request.produce.time.avg
      - kafka_server_delayedoperationpurgatory_purgatorysize: request.producer_request_purgatory.size
      - kafka_network_requestchannel_requestqueuesize: request.channel.queue.size
      - kafka_network_socketserver_networkprocessoravgidlepercent: net.processor.avg.idle.pct.rate
      - kafka_server_kafkarequesthandlerpool_requesthandleravgidlepercent_oneminuterate: request.handler.avg.idle.pct.rate
      - kafka_server_replicamanager_underreplicatedpartitions: replication.under_replicated_partitions
      - kafka_server_replicamanager_underminisrpartitioncount: replication.under_min_isr_partition_count
      - kafka_server_replicamanager_isrshrinks: {name: replication.isr_shrinks.rate, type: rate}
      - kafka_server_replicamanager_isrexpands: {name: replication.isr_expands.rate, type: rate}
      - kafka_server_replicamanager_partitioncount: replication.partition_count
      - kafka_server_replicamanager_leadercount: replication.leader_count
      - kafka_server_replicafetchermanager_maxlag: replication.max_lag
      - kafka_controller_controllerstats_uncleanleaderelections: {name: replication.unclean_leader_elections.rate, type: rate}
      - kafka_controller_kafkacontroller_offlinepartitionscount: replication.offline_partitions_count
      - kafka_controller_kafkacontroller_activecontrollercount: replication.active_controller_count
      - kafka_log_logflushstats_logflushrateandtimems_count: {name: log.flush_rate.rate, type: rate}
      - kafka_server_fetchsessioncache_numincrementalfetchsessions: session.fetch.count
      - kafka_server_fetchsessioncache_incrementalfetchsessionevictions: {name: session.fetch.eviction, type: rate}

  # Topics, and the fetches of consumers. Raise max_returned_metrics for more than 2,500 topics.
  - openmetrics_endpoint: *endpoint
    namespace: kafka
    tag_by_endpoint: false
    enable_health_service_check: false
    max_returned_metrics: 10050
    rename_labels: *renamed
    exclude_labels: [request, quantile, delayedOperation]
    raw_line_filters:
      - '^kafka_server_brokertopicmetrics_\w+ '
      - '[{,]partition="'
      - '[{,]request="(?!FetchConsumer")'
      - '[{,]quantile="(?!0\.99")'
      - '[{,]delayedOperation="(?!Fetch")'
    metrics:
      - kafka_server_brokertopicmetrics_bytesin: {name: topic.net.bytes_in.rate, type: rate}
      - kafka_server_brokertopicmetrics_bytesout: {name: topic.net.bytes_out.rate, type: rate}
      - kafka_server_brokertopicmetrics_bytesrejected: {name: topic.net.bytes_rejected.rate, type: rate}
      - kafka_server_brokertopicmetrics_messagesin: {name: topic.messages_in.rate, type: rate}
      - kafka_network_requestmetrics_requests: {name: request.fetch_consumer.rate, type: rate}
      - kafka_network_requestmetrics_totaltimems: request.fetch_consumer.time.99percentile
      - kafka_network_requestmetrics_totaltimems_mean: request.fetch_consumer.time.avg
      - kafka_server_delayedoperationpurgatory_purgatorysize: request.fetch_request_purgatory.size

  # The fetches of followers.
  - openmetrics_endpoint: *endpoint
    namespace: kafka
    tag_by_endpoint: false
    enable_health_service_check: false
    rename_labels: *renamed
    exclude_labels: [request, quantile]
    raw_line_filters: ['[{,]topic="', '[{,]request="(?!FetchFollower")', '[{,]quantile="(?!0\.99")']
    metrics:
      - kafka_network_requestmetrics_requests: {name: request.fetch_follower.rate, type: rate}
      - kafka_network_requestmetrics_totaltimems: request.fetch_follower.time.99percentile
      - kafka_network_requestmetrics_totaltimems_mean: request.fetch_follower.time.avg

  # Metadata requests.
  - openmetrics_endpoint: *endpoint
    namespace: kafka
    tag_by_endpoint: false
    enable_health_service_check: false
    exclude_labels: [request, quantile]
    raw_line_filters: ['[{,]topic="', '[{,]request="(?!Metadata")', '[{,]quantile="(?!0\.99")']
    metrics:
      - kafka_network_requestmetrics_totaltimems: request.metadata.time.99percentile
      - kafka_network_requestmetrics_totaltimems_mean: request.metadata.time.avg

# Prometheus recording rules that give weir's metrics the names of the JMX exporter rules in Bitnami's Kafka chart, so that
# existing alerts and dashboards keep working. Add this file to rule_files, or put its groups into a PrometheusRule.
#
# The series keep their target's labels. JVM brokers do not have the source series, so they are not affected.
# kafka_log_log_* and kafka_network_requestmetrics_*timems_count need no rule. java_lang_* has no counterpart.
# A one-minute rate is taken over two minutes, so that it works with a scrape interval of up to a minute.
groups:
  - name: weir-bitnami-traffic
    rules:
      - record: kafka_server_brokertopicmetrics_total_bytesinpersec_count
        expr: kafka_server_brokertopicmetrics_bytesin_total{topic=""}
      - record: kafka_server_brokertopicmetrics_total_bytesinpersec_oneminuterate
        expr: rate(kafka_server_brokertopicmetrics_bytesin_total{topic=""}[2m])
      - record: kafka_server_brokertopicmetrics_bytesinpersec_count
        expr: kafka_server_brokertopicmetrics_bytesin_total{topic!=""}
      - record: kafka_server_brokertopicmetrics_bytesinpersec_oneminuterate
        expr: rate(kafka_server_brokertopicmetrics_bytesin_total{topic!=""}[2m])
      - record: kafka_server_brokertopicmetrics_total_bytesoutpersec_count
        expr: kafka_server_brokertopicmetrics_bytesout_total{topic=""}
      - record: kafka_server_brokertopicmetrics_total_bytesoutpersec_oneminuterate
        expr: rate(kafka_server_brokertopicmetrics_bytesout_total{topic=""}[2m])
      - record: kafka_server_brokertopicmetrics_bytesoutpersec_count
        expr: kafka_server_brokertopicmetrics_bytesout_total{topic!=""}
      - record: kafka_server_brokertopicmetrics_bytesoutpersec_oneminuterate
        expr: rate(kafka_server_brokertopicmetrics_bytesout_total{topic!=""}[2m])
      - record: kafka_server_brokertopicmetrics_total_messagesinpersec_count
        expr: kafka_server_brokertopicmetrics_messagesin_total{topic=""}
      - record: kafka_server_brokertopicmetrics_total_messagesinpersec_oneminuterate
        expr: rate(kafka_server_brokertopicmetrics_messagesin_total{topic=""}[2m])
      - record: kafka_server_brokertopicmetrics_messagesinpersec_count
        expr: kafka_server_brokertopicmetrics_messagesin_total{topic!=""}
      - record: kafka_server_brokertopicmetrics_messagesinpersec_oneminuterate
        expr: rate(kafka_server_brokertopicmetrics_messagesin_total{topic!=""}[2m])
      - record: kafka_server_brokertopicmetrics_total_bytesrejectedpersec_count
        expr: kafka_server_brokertopicmetrics_bytesrejected_total{topic=""}
      - record: kafka_server_brokertopicmetrics_total_bytesrejectedpersec_oneminuterate
        expr: rate(kafka_server_brokertopicmetrics_bytesrejected_total{topic=""}[2m])
      - record: kafka_server_brokertopicmetrics_bytesrejectedpersec_count
        expr: kafka_server_brokertopicmetrics_bytesrejected_total{topic!=""}
      - record: kafka_server_brokertopicmetrics_bytesrejectedpersec_oneminuterate
        expr: rate(kafka_server_brokertopicmetrics_bytesrejected_total{topic!=""}[2m])
      - record: kafka_server_brokertopicmetrics_total_totalproducerequestspersec_count
        expr: kafka_server_brokertopicmetrics_totalproducerequests_total{topic=""}
      - record: kafka_server_brokertopicmetrics_total_totalproducerequestspersec_oneminuterate
        expr: rate(kafka_server_brokertopicmetrics_totalproducerequests_total{topic=""}[2m])
      - record: kafka_server_brokertopicmetrics_totalproducerequestspersec_count
        expr: kafka_server_brokertopicmetrics_totalproducerequests_total{topic!=""}
      - record: kafka_server_brokertopicmetrics_totalproducerequestspersec_oneminuterate
        expr: rate(kafka_server_brokertopicmetrics_totalproducerequests_total{topic!=""}[2m])
      - record: kafka_server_brokertopicmetrics_total_totalfetchrequestspersec_count
        expr: kafka_server_brokertopicmetrics_totalfetchrequests_total{topic=""}
      - record: kafka_server_brokertopicmetrics_total_totalfetchrequestspersec_oneminuterate
        expr: rate(kafka_server_brokertopicmetrics_totalfetchrequests_total{topic=""}[2m])
      - record: kafka_server_brokertopicmetrics_totalfetchrequestspersec_count
        expr: kafka_server_brokertopicmetrics_totalfetchrequests_total{topic!=""}
      - record: kafka_server_brokertopicmetrics_totalfetchrequestspersec_oneminuterate
        expr: rate(kafka_server_brokertopicmetrics_totalfetchrequests_total{topic!=""}[2m])
      - record: kafka_server_brokertopicmetrics_total_failedproducerequestspersec_count
        expr: kafka_server_brokertopicmetrics_failedproducerequests_total{topic=""}
      - record: kafka_server_brokertopicmetrics_total_failedproducerequestspersec_oneminuterate
        expr: rate(kafka_server_brokertopicmetrics_failedproducerequests_total{topic=""}[2m])
      - record: kafka_server_brokertopicmetrics_failedproducerequestspersec_count
        expr: kafka_server_brokertopicmetrics_failedproducerequests_total{topic!=""}
      - record: kafka_server_brokertopicmetrics_failedproducerequestspersec_oneminuterate
        expr: rate(kafka_server_brokertopicmetrics_failedproducerequests_total{topic!=""}[2m])
      - record: kafka_server_brokertopicmetrics_total_failedfetchrequestspersec_count
        expr: kafka_server_brokertopicmetrics_failedfetchrequests_total{topic=""}
      - record: kafka_server_brokertopicmetrics_total_failedfetchrequestspersec_oneminuterate
        expr: rate(kafka_server_brokertopicmetrics_failedfetchrequests_total{topic=""}[2m])
      - record: kafka_server_brokertopicmetrics_failedfetchrequestspersec_count
        expr: kafka_server_brokertopicmetrics_failedfetchrequests_total{topic!=""}
      - record: kafka_server_brokertopicmetrics_failedfetchrequestspersec_oneminuterate
        expr: rate(kafka_server_brokertopicmetrics_failedfetchrequests_total{topic!=""}[2m])
      - record: kafka_server_brokertopicmetrics_total_replicationbytesinpersec_count
        expr: kafka_server_brokertopicmetrics_replicationbytesin_total
      - record: kafka_server_brokertopicmetrics_total_replicationbytesinpersec_oneminuterate
        expr: rate(kafka_server_brokertopicmetrics_replicationbytesin_total[2m])
      - record: kafka_server_brokertopicmetrics_total_replicationbytesoutpersec_count
        expr: kafka_server_brokertopicmetrics_replicationbytesout_total
      - record: kafka_server_brokertopicmetrics_total_replicationbytesoutpersec_oneminuterate
        expr: rate(kafka_server_brokertopicmetrics_replicationbytesout_total[2m])
      - record: kafka_server_brokertopicmetrics_total_producemessageconversionspersec_count
        expr: kafka_server_brokertopicmetrics_producemessageconversions_total
      - record: kafka_server_brokertopicmetrics_total_producemessageconversionspersec_oneminuterate
        expr: rate(kafka_server_brokertopicmetrics_producemessageconversions_total[2m])
      - record: kafka_server_brokertopicmetrics_total_invalidmagicnumberrecordspersec_count
        expr: kafka_server_brokertopicmetrics_invalidmagicnumberrecords_total
      - record: kafka_server_brokertopicmetrics_total_invalidmagicnumberrecordspersec_oneminuterate
        expr: rate(kafka_server_brokertopicmetrics_invalidmagicnumberrecords_total[2m])
      - record: kafka_server_brokertopicmetrics_total_invalidmessagecrcrecordspersec_count
        expr: kafka_server_brokertopicmetrics_invalidmessagecrcrecords_total
      - record: kafka_server_brokertopicmetrics_total_invalidmessagecrcrecordspersec_oneminuterate
        expr: rate(kafka_server_brokertopicmetrics_invalidmessagecrcrecords_total[2m])
      - record: kafka_server_brokertopicmetrics_total_invalidoffsetorsequencerecordspersec_count
        expr: kafka_server_brokertopicmetrics_invalidoffsetorsequencerecords_total
      - record: kafka_server_brokertopicmetrics_total_invalidoffsetorsequencerecordspersec_oneminuterate
        expr: rate(kafka_server_brokertopicmetrics_invalidoffsetorsequencerecords_total[2m])
  - name: weir-bitnami-replication
    rules:
      - record: kafka_server_replicamanager_total_underreplicatedpartitions_value
        expr: kafka_server_replicamanager_underreplicatedpartitions
      - record: kafka_server_replicamanager_total_underminisrpartitioncount_value
        expr: kafka_server_replicamanager_underminisrpartitioncount
      - record: kafka_server_replicamanager_total_atminisrpartitioncount_value
        expr: kafka_server_replicamanager_atminisrpartitioncount
      - record: kafka_server_replicamanager_total_offlinereplicacount_value
        expr: kafka_server_replicamanager_offlinereplicacount
      - record: kafka_server_replicamanager_total_partitioncount_value
        expr: kafka_server_replicamanager_partitioncount
      - record: kafka_server_replicamanager_total_leadercount_value
        expr: kafka_server_replicamanager_leadercount
      - record: kafka_server_replicamanager_total_reassigningpartitions_value
        expr: kafka_server_replicamanager_reassigningpartitions
      - record: kafka_server_replicamanager_total_produceridcount_value
        expr: kafka_server_replicamanager_produceridcount
      - record: kafka_server_replicamanager_total_isrshrinkspersec_count
        expr: kafka_server_replicamanager_isrshrinks_total
      - record: kafka_server_replicamanager_total_isrshrinkspersec_oneminuterate
        expr: rate(kafka_server_replicamanager_isrshrinks_total[2m])
      - record: kafka_server_replicamanager_total_isrexpandspersec_count
        expr: kafka_server_replicamanager_isrexpands_total
      - record: kafka_server_replicamanager_total_isrexpandspersec_oneminuterate
        expr: rate(kafka_server_replicamanager_isrexpands_total[2m])
      - record: kafka_server_replicamanager_total_failedisrupdatespersec_count
        expr: kafka_server_replicamanager_failedisrupdates_total
      - record: kafka_server_replicamanager_total_failedisrupdatespersec_oneminuterate
        expr: rate(kafka_server_replicamanager_failedisrupdates_total[2m])
      - record: kafka_server_replicafetchermanager_maxlag_value
        expr: max without (clientId, clientid) (label_replace(kafka_server_replicafetchermanager_maxlag, "client_id", "$1", "clientId", "(.*)"))
      - record: kafka_server_replicafetchermanager_minfetchrate_value
        expr: max without (clientId, clientid) (label_replace(kafka_server_replicafetchermanager_minfetchrate, "client_id", "$1", "clientId", "(.*)"))
      - record: kafka_server_replicafetchermanager_failedpartitionscount_value
        expr: max without (clientId, clientid) (label_replace(kafka_server_replicafetchermanager_failedpartitionscount, "client_id", "$1", "clientId", "(.*)"))
  - name: weir-bitnami-controller
    rules:
      - record: kafka_controller_kafkacontroller_activebrokercount_value
        expr: kafka_controller_kafkacontroller_activebrokercount
      - record: kafka_controller_kafkacontroller_activecontrollercount_value
        expr: kafka_controller_kafkacontroller_activecontrollercount
      - record: kafka_controller_kafkacontroller_fencedbrokercount_value
        expr: kafka_controller_kafkacontroller_fencedbrokercount
      - record: kafka_controller_kafkacontroller_globalpartitioncount_value
        expr: kafka_controller_kafkacontroller_globalpartitioncount
      - record: kafka_controller_kafkacontroller_globaltopiccount_value
        expr: kafka_controller_kafkacontroller_globaltopiccount
      - record: kafka_controller_kafkacontroller_lastappliedrecordoffset_value
        expr: kafka_controller_kafkacontroller_lastappliedrecordoffset
      - record: kafka_controller_kafkacontroller_metadataerrorcount_value
        expr: kafka_controller_kafkacontroller_metadataerrorcount
      - record: kafka_controller_kafkacontroller_offlinepartitionscount_value
        expr: kafka_controller_kafkacontroller_offlinepartitionscount
      - record: kafka_controller_kafkacontroller_preferredreplicaimbalancecount_value
        expr: kafka_controller_kafkacontroller_preferredreplicaimbalancecount
      - record: kafka_controller_controllerstats_uncleanleaderelectionspersec_count
        expr: kafka_controller_controllerstats_uncleanleaderelections_total
  - name: weir-bitnami-requests
    rules:
      # Bitnami's rules leave the version or the error in the label, as in request="Produce, version=9".
      - record: kafka_network_requestmetrics_requestspersec_count
        expr: sum without (version) (label_join(kafka_network_requestmetrics_requests_total, "request", ", version=", "request", "version"))
      - record: kafka_network_requestmetrics_errorspersec_count
        expr: sum without (error) (label_join(kafka_network_requestmetrics_errors_total, "request", ", error=", "request", "error"))
      - record: kafka_network_requestchannel_requestqueuesize_value
        expr: kafka_network_requestchannel_requestqueuesize
      - record: kafka_network_socketserver_networkprocessoravgidlepercent_value
        expr: kafka_network_socketserver_networkprocessoravgidlepercent
      - record: kafka_network_socketserver_memorypoolavailable_value
        expr: kafka_network_socketserver_memorypoolavailable
      - record: kafka_network_socketserver_memorypoolused_value
        expr: kafka_network_socketserver_memorypoolused
      - record: kafka_network_socketserver_expiredconnectionskilledcount_value
        expr: kafka_network_socketserver_expiredconnectionskilledcount
      - record: kafka_server_kafkarequesthandlerpool_total_requesthandleravgidlepercent_oneminuterate
        expr: kafka_server_kafkarequesthandlerpool_requesthandleravgidlepercent_oneminuterate
      - record: kafka_server_delayedoperationpurgatory_purgatorysize_produce_value
        expr: sum without (delayedOperation) (kafka_server_delayedoperationpurgatory_purgatorysize{delayedOperation="Produce"})
      - record: kafka_server_delayedoperationpurgatory_purgatorysize_fetch_value
        expr: sum without (delayedOperation) (kafka_server_delayedoperationpurgatory_purgatorysize{delayedOperation="Fetch"})
      - record: kafka_server_delayedoperationpurgatory_purgatorysize_deleterecords_value
        expr: sum without (delayedOperation) (kafka_server_delayedoperationpurgatory_purgatorysize{delayedOperation="DeleteRecords"})
      - record: kafka_server_delayedoperationpurgatory_numdelayedoperations_produce_value
        expr: sum without (delayedOperation) (kafka_server_delayedoperationpurgatory_numdelayedoperations{delayedOperation="Produce"})
      - record: kafka_server_delayedoperationpurgatory_numdelayedoperations_fetch_value
        expr: sum without (delayedOperation) (kafka_server_delayedoperationpurgatory_numdelayedoperations{delayedOperation="Fetch"})
      - record: kafka_server_delayedoperationpurgatory_numdelayedoperations_deleterecords_value
        expr: sum without (delayedOperation) (kafka_server_delayedoperationpurgatory_numdelayedoperations{delayedOperation="DeleteRecords"})
      - record: kafka_server_fetchsessioncache_total_numincrementalfetchsessions_value
        expr: kafka_server_fetchsessioncache_numincrementalfetchsessions
      - record: kafka_server_fetchsessioncache_total_numincrementalfetchpartitionscached_value
        expr: kafka_server_fetchsessioncache_numincrementalfetchpartitionscached
      - record: kafka_server_fetchsessioncache_total_incrementalfetchsessionevictionspersec_count
        expr: kafka_server_fetchsessioncache_incrementalfetchsessionevictions_total
      - record: kafka_server_fetchsessioncache_total_incrementalfetchsessionevictionspersec_oneminuterate
        expr: rate(kafka_server_fetchsessioncache_incrementalfetchsessionevictions_total[2m])
  - name: weir-bitnami-server
    rules:
      - record: kafka_server_kafkaserver_total_brokerstate_value
        expr: kafka_server_kafkaserver_brokerstate
      - record: kafka_server_kafkaserver_total_linux_disk_read_bytes_value
        expr: kafka_server_kafkaserver_linux_disk_read_bytes
      - record: kafka_server_kafkaserver_total_linux_disk_write_bytes_value
        expr: kafka_server_kafkaserver_linux_disk_write_bytes

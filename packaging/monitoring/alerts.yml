# Prometheus alert rules for weir; see docs/reference/monitoring.md.
groups:
  - name: weir-memory
    rules:
      # The three levels share a name, so that Alertmanager can inhibit the lower ones by severity.
      - alert: WeirMemoryPressure
        expr: weir_memory_pressure_ratio >= 0.70
        for: 15m
        labels: {severity: info}
        annotations:
          summary: '{{ $labels.instance }}: state ({{ $labels.use }}) is above 70% of its memory limit'
          description: New state is refused near 100%. Raise memory.budget.bytes, or find what grows in weir_memory_use_bytes.
      - alert: WeirMemoryPressure
        expr: weir_memory_pressure_ratio >= 0.80
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }}: state ({{ $labels.use }}) is above 80% of its memory limit'
          description: New state is refused near 100%. Raise memory.budget.bytes, or find what grows in weir_memory_use_bytes.
      - alert: WeirMemoryPressure
        expr: weir_memory_pressure_ratio >= 0.90
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.instance }}: state ({{ $labels.use }}) is above 90% of its memory limit'
          description: New state is refused near 100%. Raise memory.budget.bytes, or find what grows in weir_memory_use_bytes.
      - alert: WeirRefusingState
        expr: increase(weir_state_refusals_total[5m]) > 0
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.instance }} refuses new connections, groups, producers or partitions'
          description: The log and refused_by in /health name the property to raise.
      - alert: WeirRequestsWaitForMemory
        expr: rate(weir_budget_dry_seconds_total[5m]) > 0.5
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }}: requests wait for {{ $labels.budget }} more than half of the time'
          description: Clients are slowed down. /memory names the oldest holders. Raise memory.budget.bytes.
      - alert: WeirProducersWaitForFollowers
        expr: rate(weir_queue_wait_seconds_total{queue="followers"}[5m]) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} slows its producers, because followers fall behind'
          description: The log and /health name a follower. Check its disk and network, or add brokers.
      - alert: WeirProducersEvictedEarly
        expr: weir_producer_evicted_idle_seconds < 120 and increase(weir_producer_evictions_total[5m]) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} evicts producers that may still retry'
          description: Their retries are refused. Raise memory.budget.bytes, or reuse producers.
  - name: weir-availability
    rules:
      - alert: WeirDown
        expr: up == 0 and on (job, instance) last_over_time(weir_build_info[1d])
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.instance }} serves no metrics'
          description: It is down, unreachable or still recovering its logs. Check /readyz and the log.
      - alert: WeirNotReady
        expr: weir_ready == 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.instance }} cannot serve clients'
          description: /readyz gives the reason.
      - alert: WeirControllerLost
        expr: weir_controller_lost == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.instance }} cannot reach a controller'
          description: It serves by stale metadata. See cluster.lost_controller in /health.
      - alert: WeirUnderReplicated
        expr: kafka_server_replicamanager_underreplicatedpartitions > 0 and on (job, instance) weir_build_info
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} leads {{ $value }} under-replicated partitions'
          description: A follower is down or behind.
      - alert: WeirUnderMinIsr
        expr: kafka_server_replicamanager_underminisrpartitioncount > 0 and on (job, instance) weir_build_info
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.instance }} leads {{ $value }} partitions below min.insync.replicas'
          description: Producers with acks=all are refused.
      - alert: WeirStorageFailed
        expr: weir_storage_read_only_logs + kafka_log_logmanager_offlinelogdirectorycount > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.instance }} has an offline log directory or read-only logs'
          description: /health names them and the reason.
      - alert: WeirDiskAlmostFull
        expr: weir_storage_free_bytes / weir_storage_capacity_bytes < 0.10
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }}: less than 10% is free in {{ $labels.logDirectory }}'
          description: Add space, or lower retention.
      - alert: WeirRemoteStorageFailing
        expr: weir_remote_failing_partitions > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} cannot copy or delete remote segments'
          description: Local segments accumulate. See remote_storage in /health.
      - alert: WeirGroupStalled
        # A lag of 1 can be the marker of a transaction, which some clients never commit.
        expr: weir_group_max_partition_lag > 1 and changes(weir_group_offset_sum[5m]) == 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: 'Group {{ $labels.group }} makes no progress in {{ $labels.topic }}'
          description: Records are waiting, but its offsets do not move. Check its consumers, or delete the group if it is obsolete.

# Prometheus alerting rules for Dayfly. List this file under `rule_files`.
groups:
  - name: dayfly
    rules:
      - alert: DayflyDisconnected
        # A frozen replica is not connected either, but reports no entries.
        expr: dayfly_connected == 0 and dayfly_entries
        for: 2m
        labels: { severity: critical }
        annotations: { summary: "A replica cannot reach its broker or bucket." }
      - alert: DayflyBrokerBlocked
        expr: dayfly_blocked >= 1 or dayfly_confirm_wait_seconds > 10
        for: 1m
        labels: { severity: critical }
        annotations: { summary: "The broker is not confirming writes." }
      - alert: DayflyBootstrapping
        expr: dayfly_complete == 0
        for: 5m
        labels: { severity: warning }
        annotations: { summary: "A replica still lacks a part of the database." }
      - alert: DayflyStoreFull
        expr: dayfly_store_full >= 1
        for: 1m
        labels: { severity: critical }
        annotations: { summary: "The store rejects new items: delete data or raise store-mib." }
      - alert: DayflyStoreAlmostFull
        expr: >-
          (dayfly_data_bytes + dayfly_sequenced_key_bytes + dayfly_writer_bytes) / dayfly_store_limit_bytes > 0.9
          or dayfly_view_bytes / dayfly_store_limit_bytes > 0.9
        for: 10m
        labels: { severity: warning }
        annotations: { summary: "Data or views use over 90 % of store-mib." }
      - alert: DayflyIdempotencyKeysAlmostFull
        expr: dayfly_caller_key_bytes / dayfly_caller_key_limit_bytes > 0.9
        for: 10m
        labels: { severity: warning }
        annotations: { summary: "Idempotency keys use over 90 % of their budget." }
      - alert: DayflyNotSaving
        expr: dayfly_unstored >= 1
        for: 2m
        labels: { severity: critical }
        annotations: { summary: "A replica cannot save to its directory or bucket." }
      - alert: DayflyStorageErrors
        # A single error may pass, and DayflyNotSaving reports saves that keep failing.
        expr: increase(dayfly_vault_errors_total[15m]) > 2 unless dayfly_unstored >= 1
        for: 2m
        labels: { severity: warning }
        annotations: { summary: "Reads or writes of stored state fail repeatedly." }
      - alert: DayflyReplicaCrashed
        expr: increase(dayfly_lost_total[10m]) > 0 or increase(dayfly_instance_restarts_total[10m]) > 0
        labels: { severity: warning }
        annotations: { summary: "A replica stopped because of an error." }
      - alert: DayflyFramesDropped
        expr: increase(dayfly_dropped_frames_total{reason!="own"}[5m]) > 0
        for: 10m
        labels: { severity: warning }
        annotations: { summary: "A replica keeps discarding frames: {{ $labels.reason }}." }
      - alert: DayflyServerErrors
        expr: >-
          sum without (status) (rate(dayfly_requests_total{status="5xx"}[5m]))
          / sum without (status) (rate(dayfly_requests_total{status!="expected"}[5m])) > 0.05
        for: 10m
        labels: { severity: warning }
        annotations: { summary: "Over 5 % of the requests fail." }
      - alert: DayflyRequestsRejected
        # A retry does not help with these errors, so they matter however many requests succeed.
        expr: increase(dayfly_request_failures_total{code=~"store_full|view_too_large|not_stored|wrong_key"}[10m]) > 0
        labels: { severity: critical }
        annotations: { summary: "Requests fail with {{ $labels.code }}." }
      - alert: DayflySlowRequests
        expr: histogram_quantile(0.99, rate(dayfly_request_seconds_bucket[5m])) > 1
        for: 10m
        labels: { severity: warning }
        annotations: { summary: "Over 1 % of the requests take more than a second." }
      - alert: DayflyBucketDenied
        # The replica stays connected, and responds to writes with 403.
        expr: increase(dayfly_bucket_denied_total[10m]) > 0
        labels: { severity: critical }
        annotations: { summary: "The bucket denies requests: check the credentials and their rights." }
      - alert: DayflyBucketFailing
        expr: rate(dayfly_bucket_errors_total[2m]) / sum without (method) (rate(dayfly_bucket_requests_total[2m])) > 0.01
        for: 5m
        labels: { severity: warning }
        annotations: { summary: "Over 1 % of the requests to the bucket fail." }
      - alert: DayflyBucketContended
        expr: rate(dayfly_bucket_conflicts_total[5m]) + rate(dayfly_bucket_throttled_total[5m]) > 1
        for: 10m
        labels: { severity: warning }
        annotations: { summary: "More writes arrive than the bucket can take: use RabbitMQ." }
      - alert: DayflyTriggersFailing
        expr: increase(dayfly_triggers_failed_total[10m]) > 0
        for: 15m
        labels: { severity: warning }
        annotations: { summary: "A trigger's action keeps failing." }
      - alert: DayflyClocksDiffer
        expr: dayfly_clocks_off > 0
        for: 10m
        labels: { severity: warning }
        annotations: { summary: "The clocks of the replicas disagree." }
      - alert: DayflyFoldingBlocked
        # This is the default retention.
        expr: dayfly_folding_waits >= 1
        for: 2h
        labels: { severity: warning }
        annotations: { summary: "Dead writers are not being collected: dayfly status names the cause." }

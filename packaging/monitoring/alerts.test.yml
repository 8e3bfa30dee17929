# Each alert fires for the instance "bad", and not for "good". Run with `promtool test rules`.
rule_files: [alerts.yml]
tests:
  - interval: 1m
    input_series:
      - { series: 'dayfly_connected{instance="bad"}', values: "0x200" }
      - { series: 'dayfly_connected{instance="good"}', values: "0x200" }
      - { series: 'dayfly_entries{instance="bad"}', values: "5x200" }
    alert_rule_test:
      - alertname: DayflyDisconnected
        eval_time: 3h
        exp_alerts:
          - exp_labels: { instance: bad, severity: critical }
            exp_annotations: { summary: "A replica cannot reach its broker or bucket." }
  - interval: 1m
    input_series:
      - { series: 'dayfly_confirm_wait_seconds{instance="bad"}', values: "20x200" }
      - { series: 'dayfly_confirm_wait_seconds{instance="good"}', values: "1x200" }
    alert_rule_test:
      - alertname: DayflyBrokerBlocked
        eval_time: 3h
        exp_alerts:
          - exp_labels: { instance: bad, severity: critical }
            exp_annotations: { summary: "The broker is not confirming writes." }
  - interval: 1m
    input_series:
      - { series: 'dayfly_complete{instance="bad"}', values: "0x200" }
      - { series: 'dayfly_complete{instance="good"}', values: "1x200" }
    alert_rule_test:
      - alertname: DayflyBootstrapping
        eval_time: 3h
        exp_alerts:
          - exp_labels: { instance: bad, severity: warning }
            exp_annotations: { summary: "A replica still lacks a part of the database." }
  - interval: 1m
    input_series:
      - { series: 'dayfly_store_full{instance="bad"}', values: "1x200" }
      - { series: 'dayfly_store_full{instance="good"}', values: "0x200" }
    alert_rule_test:
      - alertname: DayflyStoreFull
        eval_time: 3h
        exp_alerts:
          - exp_labels: { instance: bad, severity: critical }
            exp_annotations: { summary: "The store rejects new items: delete data or raise store-mib." }
  - interval: 1m
    input_series:
      - { series: 'dayfly_data_bytes{instance="bad"}', values: "80x200" }
      - { series: 'dayfly_sequenced_key_bytes{instance="bad"}', values: "10x200" }
      - { series: 'dayfly_writer_bytes{instance="bad"}', values: "5x200" }
      - { series: 'dayfly_sequenced_key_bytes{instance="good"}', values: "1x200" }
      - { series: 'dayfly_writer_bytes{instance="good"}', values: "1x200" }
      - { series: 'dayfly_data_bytes{instance="good"}', values: "80x200" }
      - { series: 'dayfly_store_limit_bytes{instance="bad"}', values: "100x200" }
      - { series: 'dayfly_store_limit_bytes{instance="good"}', values: "100x200" }
    alert_rule_test:
      - alertname: DayflyStoreAlmostFull
        eval_time: 3h
        exp_alerts:
          - exp_labels: { instance: bad, severity: warning }
            exp_annotations: { summary: "Data or views use over 90 % of store-mib." }
  - interval: 1m
    input_series:
      - { series: 'dayfly_caller_key_bytes{instance="bad"}', values: "95x200" }
      - { series: 'dayfly_caller_key_bytes{instance="good"}', values: "80x200" }
      - { series: 'dayfly_caller_key_limit_bytes{instance="bad"}', values: "100x200" }
      - { series: 'dayfly_caller_key_limit_bytes{instance="good"}', values: "100x200" }
    alert_rule_test:
      - alertname: DayflyIdempotencyKeysAlmostFull
        eval_time: 3h
        exp_alerts:
          - exp_labels: { instance: bad, severity: warning }
            exp_annotations: { summary: "Idempotency keys use over 90 % of their budget." }
  - interval: 1m
    input_series:
      - { series: 'dayfly_unstored{instance="bad"}', values: "1x200" }
      - { series: 'dayfly_unstored{instance="good"}', values: "0x200" }
    alert_rule_test:
      - alertname: DayflyNotSaving
        eval_time: 3h
        exp_alerts:
          - exp_labels: { instance: bad, severity: critical }
            exp_annotations: { summary: "A replica cannot save to its directory or bucket." }
  - interval: 1m
    input_series:
      - { series: 'dayfly_requests_total{instance="bad",status="5xx"}', values: "0+10x200" }
      - { series: 'dayfly_requests_total{instance="good",status="5xx"}', values: "0+1x200" }
      - { series: 'dayfly_requests_total{instance="bad",status="2xx"}', values: "0+100x200" }
      - { series: 'dayfly_requests_total{instance="good",status="2xx"}', values: "0+100x200" }
      - { series: 'dayfly_requests_total{instance="bad",status="expected"}', values: "0+900x200" }
      - { series: 'dayfly_requests_total{instance="good",status="expected"}', values: "0+900x200" }
    alert_rule_test:
      - alertname: DayflyServerErrors
        eval_time: 3h
        exp_alerts:
          - exp_labels: { instance: bad, severity: warning }
            exp_annotations: { summary: "Over 5 % of the requests fail." }
  - interval: 1m
    input_series:
      - { series: 'dayfly_request_seconds_bucket{instance="bad",le="1"}', values: "0+90x200" }
      - { series: 'dayfly_request_seconds_bucket{instance="good",le="1"}', values: "0+100x200" }
      - { series: 'dayfly_request_seconds_bucket{instance="bad",le="2"}', values: "0+100x200" }
      - { series: 'dayfly_request_seconds_bucket{instance="good",le="2"}', values: "0+100x200" }
      - { series: 'dayfly_request_seconds_bucket{instance="bad",le="+Inf"}', values: "0+100x200" }
      - { series: 'dayfly_request_seconds_bucket{instance="good",le="+Inf"}', values: "0+100x200" }
    alert_rule_test:
      - alertname: DayflySlowRequests
        eval_time: 3h
        exp_alerts:
          - exp_labels: { instance: bad, severity: warning }
            exp_annotations: { summary: "Over 1 % of the requests take more than a second." }
  - interval: 1m
    input_series:
      - { series: 'dayfly_bucket_conflicts_total{instance="bad"}', values: "0+100x200" }
      - { series: 'dayfly_bucket_conflicts_total{instance="good"}', values: "0+5x200" }
      - { series: 'dayfly_bucket_throttled_total{instance="bad"}', values: "0x200" }
      - { series: 'dayfly_bucket_throttled_total{instance="good"}', values: "0x200" }
    alert_rule_test:
      - alertname: DayflyBucketContended
        eval_time: 3h
        exp_alerts:
          - exp_labels: { instance: bad, severity: warning }
            exp_annotations: { summary: "More writes arrive than the bucket can take: use RabbitMQ." }
  - interval: 1m
    input_series:
      - { series: 'dayfly_triggers_failed_total{instance="bad"}', values: "0+1x200" }
      - { series: 'dayfly_triggers_failed_total{instance="good"}', values: "3x200" }
    alert_rule_test:
      - alertname: DayflyTriggersFailing
        eval_time: 3h
        exp_alerts:
          - exp_labels: { instance: bad, severity: warning }
            exp_annotations: { summary: "A trigger's action keeps failing." }
  - interval: 1m
    input_series:
      - { series: 'dayfly_clocks_off{instance="bad"}', values: "1x200" }
      - { series: 'dayfly_clocks_off{instance="good"}', values: "0x200" }
    alert_rule_test:
      - alertname: DayflyClocksDiffer
        eval_time: 3h
        exp_alerts:
          - exp_labels: { instance: bad, severity: warning }
            exp_annotations: { summary: "The clocks of the replicas disagree." }
  - interval: 1m
    input_series:
      - { series: 'dayfly_folding_waits{instance="bad"}', values: "1x200" }
      - { series: 'dayfly_folding_waits{instance="good"}', values: "1x100 0x100" }
    alert_rule_test:
      - alertname: DayflyFoldingBlocked
        eval_time: 3h
        exp_alerts:
          - exp_labels: { instance: bad, severity: warning }
            exp_annotations: { summary: "Dead writers are not being collected: dayfly status names the cause." }
  - interval: 1m
    input_series:
      - { series: 'dayfly_request_failures_total{instance="bad",code="store_full"}', values: "0x5 1x5" }
      - { series: 'dayfly_request_failures_total{instance="good",code="busy"}', values: "0x5 1x5" }
      - { series: 'dayfly_request_failures_total{instance="good",code="store_full"}', values: "3x11" }
    alert_rule_test:
      - alertname: DayflyRequestsRejected
        eval_time: 8m
        exp_alerts:
          - exp_labels: { instance: bad, code: store_full, severity: critical }
            exp_annotations: { summary: "Requests fail with store_full." }
  - interval: 1m
    input_series:
      - { series: 'dayfly_vault_errors_total{instance="bad"}', values: "0+1x200" }
      - { series: 'dayfly_vault_errors_total{instance="good"}', values: "0x175 1x25" }
    alert_rule_test:
      - alertname: DayflyStorageErrors
        eval_time: 3h
        exp_alerts:
          - exp_labels: { instance: bad, severity: warning }
            exp_annotations: { summary: "Reads or writes of stored state fail repeatedly." }
  - interval: 1m
    input_series:
      - { series: 'dayfly_lost_total{instance="bad"}', values: "0x5 1x5" }
      - { series: 'dayfly_lost_total{instance="good"}', values: "1x11" }
    alert_rule_test:
      - alertname: DayflyReplicaCrashed
        eval_time: 8m
        exp_alerts:
          - exp_labels: { instance: bad, severity: warning }
            exp_annotations: { summary: "A replica stopped because of an error." }
  - interval: 1m
    input_series:
      - { series: 'dayfly_instance_restarts_total{instance="bad"}', values: "0x5 1x5" }
      - { series: 'dayfly_instance_restarts_total{instance="good"}', values: "1x11" }
    alert_rule_test:
      - alertname: DayflyReplicaCrashed
        eval_time: 8m
        exp_alerts:
          - exp_labels: { instance: bad, severity: warning }
            exp_annotations: { summary: "A replica stopped because of an error." }
  - interval: 1m
    input_series:
      - { series: 'dayfly_dropped_frames_total{instance="bad",reason="other_key"}', values: "0+1x200" }
      - { series: 'dayfly_dropped_frames_total{instance="good",reason="own"}', values: "0+9x200" }
    alert_rule_test:
      - alertname: DayflyFramesDropped
        eval_time: 3h
        exp_alerts:
          - exp_labels: { instance: bad, reason: other_key, severity: warning }
            exp_annotations: { summary: "A replica keeps discarding frames: other_key." }
  - interval: 1m
    input_series:
      - { series: 'dayfly_bucket_denied_total{instance="bad"}', values: "0 4x10" }
      - { series: 'dayfly_bucket_denied_total{instance="good"}', values: "0x11" }
    alert_rule_test:
      - alertname: DayflyBucketDenied
        eval_time: 2m
        exp_alerts:
          - exp_labels: { instance: bad, severity: critical }
            exp_annotations: { summary: "The bucket denies requests: check the credentials and their rights." }
  - interval: 1m
    input_series:
      - { series: 'dayfly_bucket_errors_total{instance="bad"}', values: "0+5x10" }
      - { series: 'dayfly_bucket_errors_total{instance="good"}', values: "0x5 9x5" }
      - { series: 'dayfly_bucket_requests_total{instance="bad",method="get"}', values: "0+60x10" }
      - { series: 'dayfly_bucket_requests_total{instance="good",method="get"}', values: "0+60x10" }
    alert_rule_test:
      - alertname: DayflyBucketFailing
        eval_time: 8m
        exp_alerts:
          - exp_labels: { instance: bad, severity: warning }
            exp_annotations: { summary: "Over 1 % of the requests to the bucket fail." }

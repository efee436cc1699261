groups:
  - name: ledgermq
    rules:
      - alert: LedgermqNoLeader
        expr: min by (cluster, broker_name) (ledgermq_namesrv_leaders) == 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.broker_name }} has no leader, and takes no messages"
          description: "Start its missing nodes. See their state: mqadmin groupStatus"

      - alert: LedgermqLeaderNotScraped
        expr: max by (cluster, broker_name) (ledgermq_namesrv_leaders) == 1 unless on (cluster, broker_name) label_replace(ledgermq_broker_ready == 1, "broker_name", "$1", "node_id", "(.*)")
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Prometheus does not scrape the leader of {{ $labels.broker_name }}"
          description: "The alerts about its consumers and members cannot fire. Add all its brokers to the targets, or copy prometheus.yml from the folder of ledgermq init again."

      - alert: LedgermqProcessDown
        expr: up{job="ledgermq"} == 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} does not answer"
          description: "A group of three works on without one node, and stops without two."

      - alert: LedgermqMemberMissing
        expr: min by (cluster, node_id, peer) (ledgermq_raft_member_present) == 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.peer }} of {{ $labels.node_id }} is down, slow or behind"
          description: "Restart no other node of the group. See the cause: mqadmin doctor"

      - alert: LedgermqFollowerBehind
        expr: ledgermq_raft_last_index - on (instance, node) group_right () ledgermq_raft_match_index > 10000
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.peer }} of {{ $labels.node_id }} lacks {{ $value }} entries"
          description: "Check its disk and its network."

      - alert: LedgermqManyElections
        expr: max by (cluster, node_id) (changes(ledgermq_raft_term[15m])) > 3
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.node_id }} has changed its leader {{ $value }} times in 15 minutes"
          description: "The nodes are overloaded, or their network loses packets."

      - alert: LedgermqDiskNearlyFull
        expr: ledgermq_disk_used_ratio > 0.8 unless on (instance) ledgermq_disk_state{state="fine"}
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The disk of {{ $labels.instance }} is {{ $value | humanizePercentage }} full"
          description: "A fuller disk removes read messages early, and refuses sends if unread ones fill it. Enlarge it, or see who holds it: mqadmin doctor"

      - alert: LedgermqDiskFull
        expr: ledgermq_disk_state{state="full"}
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} refuses messages because of its disk"
          description: "See the remedy: mqadmin doctor"

      - alert: LedgermqConsumersStuck
        expr: max by (cluster, consumer_group) (ledgermq_consumer_group_state{state="stuck"})
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.consumer_group }} is stuck"
          description: "See the cause: mqadmin doctor -g {{ $labels.consumer_group }}"

      - alert: LedgermqConsumersFailing
        expr: max by (cluster, consumer_group) (ledgermq_consumer_group_state{cause="failing_handler"})
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.consumer_group }} fails for most messages"
          description: "Find the error in the consumer's log. See the counts: mqadmin doctor -g {{ $labels.consumer_group }}"

      - alert: LedgermqConsumersBehind
        expr: max by (cluster, consumer_group) (max_over_time(ledgermq_consumer_group_state{cause="too_slow"}[1m]))
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.consumer_group }} falls behind"
          description: "Start more consumers, up to the number of queues, or raise their concurrency."

      - alert: LedgermqConsumersFaulty
        expr: max by (cluster, consumer_group, cause) (ledgermq_consumer_group_state{state!="stuck",cause!~"|failing_handler|too_slow|retention|holds_disk|filling_disk|removed_messages|removed_while_idle|dropped_topic|unread_names|missing_library|outdated_client|idle_members"})
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.consumer_group }} has the problem {{ $labels.cause }}"
          description: "See the place and the repair: mqadmin doctor -g {{ $labels.consumer_group }}"

      - alert: LedgermqUnreadMessagesFillDisk
        expr: max by (cluster, consumer_group, topic) (ledgermq_consumer_held_bytes)
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.consumer_group }} holds {{ $value | humanize1024 }}B of a filling disk with unread messages of {{ $labels.topic }}"
          description: "Sends are refused, or soon will be. See the ways out: mqadmin doctor"

      - alert: LedgermqUnreadTopicFillsDisk
        expr: max by (cluster, topic) (ledgermq_topic_held_bytes) unless on (cluster, topic) ledgermq_consumer_held_bytes
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.topic }} has {{ $value | humanize1024 }}B of unread messages or dead letters on a filling disk"
          description: "Sends are refused, or soon will be. See the ways out: mqadmin doctor"

      - alert: LedgermqUnreadMessagesExpire
        expr: max by (cluster, consumer_group) (ledgermq_consumer_group_state{cause=~"retention|filling_disk"})
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "Retention will soon remove messages that {{ $labels.consumer_group }} has not read"
          description: "See the time left: mqadmin doctor -g {{ $labels.consumer_group }}"

      - alert: LedgermqUnreadMessagesRemoved
        expr: sum by (cluster, consumer_group, topic) (ledgermq_consumer_removed_messages) and on (cluster, consumer_group) ledgermq_consumer_group_state{cause="removed_messages"}
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.consumer_group }} has lost up to {{ $value }} unread messages of {{ $labels.topic }}"
          description: "Retention has removed them. See the repair: mqadmin doctor -g {{ $labels.consumer_group }}"

      - alert: LedgermqLogWentBack
        expr: max by (cluster, node_id) (ledgermq_log_lost_bytes) > 0
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.node_id }} lacks acknowledged data"
          description: "It has started with empty or older stores. See the repair: mqadmin doctor"

      - alert: LedgermqDeadLetters
        expr: sum by (cluster, consumer_group) (increase(rocketmq_send_to_dlq_messages_total[10m])) > 0 unless on (cluster, consumer_group) ledgermq_consumer_group_state{state="muted"}
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.consumer_group }} has given up messages"
          description: "Read and resend them on the page Dead letters of the dashboard."

      - alert: LedgermqCertificateExpiring
        expr: ledgermq_certificate_expiring == 1
        labels: { severity: warning }
        annotations:
          summary: "The certificate {{ $labels.file }} of {{ $labels.instance }} needs renewal"
          description: "Replace it and its key. If you already have, see why it is not in use: mqadmin doctor"

      - alert: LedgermqArchiveBehind
        expr: max by (cluster, node_id) (ledgermq_archive_behind_seconds) > 600
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The archive of {{ $labels.node_id }} is {{ $value | humanizeDuration }} behind"
          description: "A restore would lack the newer messages, and the disks fill up. See the cause: mqadmin doctor"

      - alert: LedgermqArchiveFailing
        expr: max by (cluster, node_id) (ledgermq_archive_failing) == 1
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.node_id }} cannot write to its archive, or delete from it"
          description: "See the cause: mqadmin doctor"

      - alert: LedgermqArchiveGap
        expr: max by (cluster, node_id) (ledgermq_archive_gap_bytes) > min_over_time(max by (cluster, node_id) (ledgermq_archive_gap_bytes)[1h:1m])
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.node_id }} has removed messages that its archive lacks"
          description: "Its disk is full. Repair the archive, or set cleanFileForciblyEnable=false to reject sends instead."

      # The next two need the metrics of your own programs: docs/outbox.md, "Watch it".
      - alert: LedgermqOutboxBehind
        expr: max by (job) (ledgermq_outbox_oldest_due_seconds) > 60
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "A message has waited for {{ $value | humanizeDuration }} in the outbox of {{ $labels.job }}"
          description: "Start an OutboxSender, or read its log and the column error of the table ledgermq_outbox."

      - alert: LedgermqOutboxUnwatched
        expr: max by (job) (max_over_time(ledgermq_outbox_oldest_due_seconds{role="sender"}[1d])) unless max by (job) (ledgermq_outbox_oldest_due_seconds{role="sender"})
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "No sender of {{ $labels.job }} reports on its outbox any more"
          description: "Its senders have stopped, or cannot reach the database."

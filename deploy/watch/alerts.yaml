# Alert rules for Prometheus. They expect each server's figures (llmos server --metrics) under a scrape job named llmos.
groups:
  - name: llmos-servers
    rules:
      - alert: LlmosServerDown
        expr: up{job="llmos"} == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Server {{ $labels.instance }} does not answer"
          description: "With a majority of the servers gone nothing new starts. Start it again: systemctl start llmos-server"
      - alert: LlmosNoLeader
        expr: (sum(llmos_server_leads) or vector(0)) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "No server leads: tasks run on, and nothing new starts"
          description: "Most servers must run and reach each other. llmos status says which are missing."
      - alert: LlmosServerBehind
        expr: scalar(max(llmos_server_commit_index)) - llmos_server_applied_index > 10000
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Server {{ $labels.instance }} is {{ $value }} entries behind the others"
          description: "Its disk or its network is slow. It cannot take over while it is behind."
      - alert: LlmosServerDiskFills
        expr: llmos_server_disk_free_bytes / llmos_server_disk_bytes < 0.1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The disk of server {{ $labels.instance }} has {{ $value | humanizePercentage }} left"
          description: "A server that cannot write ends. Make room in the file system of its data folder."
      - alert: LlmosNoOwnBackup
        expr: time() - llmos_server_backup_timestamp_seconds > 86400
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "Server {{ $labels.instance }} has made no backup of its own for a day"
          description: "It makes one every 6 hours, in backups in its data folder. Its log says what is in the way."
      - alert: LlmosBackupOld
        expr: time() - max(llmos_backup_timestamp_seconds) > 7 * 86400
        for: 1d
        labels: {severity: warning}
        annotations:
          summary: "The last llmos backup is more than a week old, or there was none"
          description: "What the servers keep by themselves is lost with them: llmos backup FILE writes one to another place."
      - alert: LlmosCertificateEnds
        expr: llmos_server_certificate_end_timestamp_seconds - time() < 5 * 86400
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "The certificate of server {{ $labels.instance }} ends in {{ $value | humanizeDuration }}"
          description: "It renews itself long before that, so something is in the way: its log says what."
      - alert: LlmosAuthorityEnds
        expr: max(llmos_authority_certificate_end_timestamp_seconds) - time() < 90 * 86400
        labels: {severity: warning}
        annotations:
          summary: "The cluster's certificate authority ends in {{ $value | humanizeDuration }}"
          description: "After that no member trusts another."
  - name: llmos-nodes
    rules:
      - alert: LlmosNodesAway
        expr: sum(llmos_nodes{state=~"silent|lost"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} nodes have no word for the servers"
          description: "llmos nodes names them. One that is gone for good is taken out by llmos nodes rm."
      - alert: LlmosNodeUnfit
        expr: llmos_node_unfit == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.node }} takes no work"
          description: "llmos nodes {{ $labels.node }} says why."
      - alert: LlmosNodeDiskFills
        expr: llmos_node_disk_free_bytes / llmos_node_disk_bytes < 0.05
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The disk of node {{ $labels.node }} has {{ $value | humanizePercentage }} left"
          description: "Tasks there fail to write soon."
      - alert: LlmosDeviceFault
        expr: llmos_device_fault{health!="blocked"} == 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Device {{ $labels.device }} of node {{ $labels.node }} is {{ $labels.health }}"
          description: "It takes no work. llmos nodes {{ $labels.node }} says what happened."
  - name: llmos-data
    rules:
      - alert: LlmosArtifactsLost
        expr: max(llmos_artifact_versions_degraded{state="lost"}) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} artifact versions have no copy"
          description: "llmos status lists the versions. Push the same files again, or remove the versions with llmos data rm."
      - alert: LlmosCheckpointsLost
        expr: max(llmos_checkpoints_lost_total) - min(min_over_time(llmos_checkpoints_lost_total[1h])) > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} checkpoints lost their last copy in the last hour"
          description: "A copy was corrupt, or its node was removed. Run llmos checkpoints JOB to see the steps that a job still has."
      - alert: LlmosDataUnavailable
        expr: max(llmos_artifact_versions_degraded{state="unavailable"}) + max(llmos_checkpoints_degraded{state="unavailable"}) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} artifact versions and checkpoints are only on unreachable nodes"
          description: "llmos status lists the data, and llmos nodes lists the unreachable nodes. Bring one of those nodes back."
      - alert: LlmosDataUnderReplicated
        expr: max(llmos_artifact_versions_degraded{state="under_replicated"}) + max(llmos_checkpoints_degraded{state="under_replicated"}) > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} artifact versions and checkpoints have fewer copies than requested"
          description: "llmos status lists the data, and llmos transfers shows the replication. Check for unreachable nodes and full disks."
  - name: llmos-work
    rules:
      - alert: LlmosJobsFail
        expr: |
          sum(increase(llmos_jobs_ended_total{outcome="failed"}[1h])) > 10
            and sum(increase(llmos_jobs_ended_total{outcome="failed"}[1h])) / sum(increase(llmos_jobs_ended_total[1h])) > 0.5
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanize }} jobs failed within an hour, more than half of those that ended"
          description: "llmos ps -a shows them, and llmos why JOB says what happened: perhaps the same node or the same folder each time."
      - alert: LlmosJobStalled
        expr: llmos_job_stalled_ranks > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} ranks of job {{ $labels.job }} make no progress"
          description: "llmos why {{ $labels.job }} names them. They hold their devices all the same."
      - alert: LlmosServiceShort
        expr: llmos_service_replicas_ready < llmos_service_replicas_wanted
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Service {{ $labels.service }} has {{ $value }} replicas, fewer than it should"
          description: "llmos why {{ $labels.service }} says what the others wait for."
      - alert: LlmosServiceFails
        expr: |
          sum by (service) (rate(llmos_service_requests_total{code="5xx"}[5m]))
            / sum by (service) (rate(llmos_service_requests_total[5m])) > 0.05
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the requests to {{ $labels.service }} fail"
          description: "llmos logs {{ $labels.service }} has what its replicas say."

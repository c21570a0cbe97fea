# Prometheus alert rules for llmos. Start each server with --metrics, and scrape all servers in a
# Prometheus job named llmos.
groups:
  - name: llmos-servers
    rules:
      - alert: LlmosServerDown
        expr: up{job="llmos"} == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Server {{ $labels.instance }} is unreachable"
          description: "No new jobs start if a majority of the servers is down. To restart the server, run: systemctl start llmos-server"
      - alert: LlmosNoLeader
        expr: (sum(llmos_server_leads) or vector(0)) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The cluster has no leader: running tasks continue, but no new jobs start"
          description: "A majority of the servers must be running and able to reach each other. To see which servers are unreachable, run: llmos status"
      - alert: LlmosTooFewVoters
        expr: max(llmos_server_voters and on (instance) llmos_server_leads == 1) < clamp_max(count(up{job="llmos"}), 3)
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "The cluster has only {{ $value }} voting servers, and loses quorum if one fails"
          description: "Prometheus scrapes more servers than the cluster has voters. List the servers with llmos status, and add servers until the cluster has three voters."
      - alert: LlmosClusterPaused
        expr: max(llmos_cluster_paused) == 1
        for: 15m
        labels: {severity: critical}
        annotations:
          summary: "The cluster is paused after a restore from a backup, and starts no jobs"
          description: "Review the output of llmos resume --look, and then run: llmos resume"
      - alert: LlmosKeyRotationStuck
        expr: max by (kind) (llmos_key_rotation_waiting) == 1
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "The rotation of the {{ $labels.kind }} key has been blocked for an hour, and the old key is still accepted"
          description: "To list the servers and nodes that block the rotation, run: llmos keys"
      - alert: LlmosServerBehind
        expr: scalar(max(llmos_server_commit_index)) - llmos_server_applied_index > 10000
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Server {{ $labels.instance }} is {{ $value }} Raft log entries behind the other servers"
          description: "The server's disk or network is slow. The server cannot become the leader until it catches up."
      - alert: LlmosServerDiskFills
        expr: llmos_server_disk_free_bytes / llmos_server_disk_bytes < 0.1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The disk of server {{ $labels.instance }} has {{ $value | humanizePercentage }} free space"
          description: "A server exits if it cannot write to disk. Free up space on the filesystem of the server's data directory."
      - alert: LlmosNoOwnBackup
        expr: time() - llmos_server_backup_timestamp_seconds > 86400
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "Server {{ $labels.instance }} has not written an automatic backup for a day"
          description: "Each server writes a backup every 6 hours to the backups subdirectory of its data directory. See the server's log for the cause."
      - alert: LlmosBackupOld
        expr: time() - max(llmos_backup_timestamp_seconds) > 7 * 86400
        for: 1d
        labels: {severity: warning}
        annotations:
          summary: "No backup has been taken with llmos backup in the last week"
          description: "Automatic backups are lost if the server hosts are lost. To store a backup elsewhere, run: llmos backup FILE"
      - alert: LlmosBackupStoreFails
        expr: llmos_server_backup_store_failing == 1
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "Server {{ $labels.instance }} cannot copy its automatic backups to the external store"
          description: "See the server's log for the cause. The server retries every 10 minutes."
      - alert: LlmosCertificateEnds
        expr: llmos_server_certificate_end_timestamp_seconds - time() < 5 * 86400
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "The certificate of server {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          description: "Automatic renewal should already have happened. See the server's log for the cause."
      - alert: LlmosAuthorityEnds
        expr: max(llmos_authority_certificate_end_timestamp_seconds) - time() < 90 * 86400
        labels: {severity: warning}
        annotations:
          summary: "The cluster's certificate authority expires in {{ $value | humanizeDuration }}"
          description: "After the CA expires, servers, agents and users cannot authenticate each other. To rotate the CA, run: llmos keys rotate ca"
  - name: llmos-nodes
    rules:
      - alert: LlmosNodesAway
        expr: sum(llmos_nodes{state=~"silent|lost"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} nodes are unreachable"
          description: "List the nodes with llmos nodes. To remove a permanently lost node, run: llmos nodes rm NODE"
      - alert: LlmosNodeUnfit
        expr: llmos_node_unfit == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.node }} is not accepting new tasks"
          description: "To see the reason, run: llmos nodes {{ $labels.node }}"
      - alert: LlmosNodeHookFails
        expr: llmos_node_hook_failing == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A prolog, epilog or health check fails on node {{ $labels.node }}"
          description: "To see the script's message, run: llmos nodes {{ $labels.node }}"
      - alert: LlmosNodeDiskFills
        expr: llmos_node_disk_free_bytes / llmos_node_disk_bytes < 0.05
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The disk of node {{ $labels.node }} has {{ $value | humanizePercentage }} free space"
          description: "Tasks on this node will soon be unable to write to disk."
      - alert: LlmosDeviceFault
        expr: llmos_device_fault{health!="blocked"} == 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Device {{ $labels.device }} of node {{ $labels.node }} is {{ $labels.health }}"
          description: "The device is not accepting new tasks. To see the cause, run: llmos nodes {{ $labels.node }}"
  - name: llmos-data
    rules:
      - alert: LlmosArtifactsLost
        expr: max(llmos_artifact_versions_degraded{state="lost"}) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} artifact versions have no remaining copy on any node"
          description: "Run llmos status to list the lost versions. Push the same files again, or remove the versions with llmos data rm."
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
          description: "Run llmos status to list the affected data, and llmos nodes to list the unreachable nodes. Restore a node that stores the data."
      - alert: LlmosDataUnderReplicated
        expr: max(llmos_artifact_versions_degraded{state="under_replicated"}) + max(llmos_checkpoints_degraded{state="under_replicated"}) > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} artifact versions and checkpoints have fewer copies than requested"
          description: "Run llmos status to list the affected data, and llmos transfers to see the replication progress. Check for unreachable nodes and full disks."
      - alert: LlmosVolumeUnprotected
        expr: llmos_volume_stored_age_seconds > 1800 and llmos_volume_unprotected == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The changes to volume {{ $labels.volume }} in queue {{ $labels.queue }} are only on one node"
          description: "Run llmos volume ls {{ $labels.volume_id }} to see the cause and the age of the last version that has its copies."
      - alert: LlmosJobStoreFails
        expr: llmos_job_store_failing == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Job {{ $labels.job_id }} cannot upload to its external store, so its newest checkpoints are only in the cluster"
          description: "To see the cause, run: llmos why {{ $labels.job_id }}"
  - name: llmos-work
    rules:
      - alert: LlmosJobsFail
        expr: |
          sum(increase(llmos_jobs_ended_total{outcome="failed"}[1h])) > 10
            and sum(increase(llmos_jobs_ended_total{outcome="failed"}[1h])) / sum(increase(llmos_jobs_ended_total[1h])) > 0.5
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanize }} jobs failed within an hour, more than half of all jobs that finished"
          description: "List the jobs with llmos ps -a, and see each cause with llmos why JOB. Check whether the failed jobs share a node or a directory."
      - alert: LlmosJobStalled
        expr: llmos_job_stalled_ranks > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} ranks of job {{ $labels.job_id }} are making no progress"
          description: "The stalled ranks still have their GPUs allocated. To list the ranks, run: llmos why {{ $labels.job_id }}"
      - alert: LlmosJobGPUsIdle
        expr: max by (job_id, queue) (llmos_job_gpu_idle_seconds) > 3600
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "All GPUs of job {{ $labels.job_id }} have been idle for {{ $value | humanizeDuration }}"
          description: "To release the GPUs, run: llmos stop {{ $labels.job_id }}. To stop such jobs automatically, set idle_gpus for queue {{ $labels.queue }}."
      - alert: LlmosPoolFailing
        expr: max by (pool) (llmos_pool_failing) == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Pool {{ $labels.pool }} cannot create, release or delete hosts"
          description: "To see the error, run: llmos pool ls {{ $labels.pool }}"
      - alert: LlmosJobsWaitLong
        expr: max by (queue) (llmos_oldest_pending_seconds) > 6 * 3600
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "A job in queue {{ $labels.queue }} has been pending for {{ $value | humanizeDuration }}"
          description: "List the pending jobs with llmos ps, and see each cause with llmos why JOB. Compare the queue's usage and quota with llmos queue ls."
      - alert: LlmosServiceShort
        expr: llmos_service_replicas_ready < llmos_service_replicas_wanted
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Service {{ $labels.service }} has {{ $value }} ready replicas, fewer than desired"
          description: "To see why the other replicas are not ready, run: llmos why {{ $labels.service }}"
      - alert: LlmosServiceFails
        expr: |
          sum by (service) (rate(llmos_service_requests_total{code="5xx"}[5m]))
            / sum by (service) (rate(llmos_service_requests_total[5m])) > 0.05
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the requests to {{ $labels.service }} are failing"
          description: "To see the replicas' logs, run: llmos logs {{ $labels.service }}"

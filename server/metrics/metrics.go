// Package metrics exports Prometheus metrics and holds the leader's in-memory telemetry.
//
// Every server exports its own metrics. Only the leader exports cluster, job and task metrics, so a
// sum over servers counts nothing twice. All values are read at scrape time.
//
// ProgressTable and NodeSampleCache store the latest reports from tasks and nodes, and DetectStalls
// finds ranks that make no progress. This telemetry is not replicated. A new leader rebuilds it
// from agent reports.
package metrics

import (
	"context"
	"errors"
	"net"
	"net/http"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/server/gateway"
)

// Source provides the server data from which metrics are computed.
type Source interface {
	// LocalState returns this server's state.
	LocalState() *state.State
	// JobProgress and StalledRanks return the latest progress and the stalls of a job's tasks. They
	// work only on the leader.
	JobProgress(jobID string) []*pb.Progress
	StalledRanks(jobID string) []*pb.Stall
	// ServiceView returns a service's traffic, or nil if it is unknown. It works only on the
	// leader.
	ServiceView(jobID string) *pb.ServiceView
	// ContentHealth summarizes the stored content that lacks copies.
	ContentHealth() *pb.ContentHealth
	// ServerStatus returns this server's status.
	ServerStatus() ServerStatus
	// NodeSample returns the latest sample of a node's free resources, or nil if there is none. It
	// works only on the leader.
	NodeSample(nodeID string) *pb.NodeSample
	// GatewayStats returns the request statistics of this server's gateway.
	GatewayStats() []gateway.ServiceStats
}

// ServerStatus describes a server's Raft position and local health.
type ServerStatus struct {
	ServerID, Version     string
	IsLeader              bool
	Term, Commit, Applied uint64
	NowMS                 int64     // Unix milliseconds
	CertExpiry            time.Time // this server's certificate
	CAExpiry              time.Time // the cluster's CA certificate
	DiskFree, DiskSize    int64     // bytes in the data directory's file system; DiskSize is 0 if unknown
	LastBackup            time.Time // time of this server's latest automatic backup; zero if none
	AuditLost             uint64    // audit lines that could not be written
	Voters                int       // voting servers in the Raft configuration
	BackupStoreFailing    bool
	Servers               []*pb.ServerStatus // only the leader has the hosts of other servers
}

// Limits on one scrape. Tasks beyond the limit are omitted and counted in llmos_tasks_left_out.
const (
	maxTasksPerScrape = 10_000
	maxValuesPerJob   = 8 // llmos_job_value series per job
)

// scrapeTimeout is the time limit for one Prometheus scrape.
const scrapeTimeout = 30 * time.Second

// Serve serves Prometheus metrics at /metrics over plain HTTP until ctx ends. If token is not
// empty, every request to the listener must carry it as a bearer token.
func Serve(ctx context.Context, l net.Listener, src Source, token string) error {
	mux := http.NewServeMux()
	mux.Handle("GET /metrics", Handler(src))
	h := &http.Server{Handler: requireToken(token, mux), ReadHeaderTimeout: scrapeTimeout, WriteTimeout: scrapeTimeout}
	stop := context.AfterFunc(ctx, func() { _ = h.Close() })
	defer stop()
	if err := h.Serve(l); !errors.Is(err, http.ErrServerClosed) {
		return err
	}
	return nil
}

// Handler returns a handler that serves the metrics at any path.
func Handler(src Source) http.Handler {
	r := prometheus.NewRegistry()
	r.MustRegister(&collector{src}, collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	return promhttp.HandlerFor(r, promhttp.HandlerOpts{MaxRequestsInFlight: 4, ErrorHandling: promhttp.ContinueOnError}) // one bad series must not hide all others
}

// newDesc declares a metric. The name gets the prefix "llmos_".
func newDesc(name, help string, labels ...string) *prometheus.Desc {
	return prometheus.NewDesc("llmos_"+name, help, labels, nil)
}

// Descriptors of all metrics. Each name includes the unit. `make docs` copies the help texts to
// docs/reference/metrics.md.
var (
	serverInfoDesc   = newDesc("server_info", "Always 1. The labels identify the server and its llmos version.", "server", "version")
	isLeaderDesc     = newDesc("server_leads", "1 if this server is the leader, otherwise 0.")
	raftTermDesc     = newDesc("server_raft_term", "Current Raft term of this server. The term increases with every leader election.")
	commitIndexDesc  = newDesc("server_commit_index", "Index of the latest Raft log entry that this server has recorded as committed.")
	appliedIndexDesc = newDesc("server_applied_index", "Index of the latest Raft log entry that this server has applied to its state.")

	certExpiryDesc     = newDesc("server_certificate_end_timestamp_seconds", "Unix time at which this server's TLS certificate expires. The server renews its certificate automatically.")
	caExpiryDesc       = newDesc("authority_certificate_end_timestamp_seconds", "Unix time at which the certificate of the cluster's certificate authority (CA) expires.")
	serverDiskFreeDesc = newDesc("server_disk_free_bytes", "Free space on the filesystem that contains this server's data directory.")
	serverDiskSizeDesc = newDesc("server_disk_bytes", "Total size of the filesystem that contains this server's data directory.")
	auditLostDesc      = newDesc("server_audit_lost_total", "Number of audit log entries that this server failed to write since the server started.")

	autoBackupTimeDesc   = newDesc("server_backup_timestamp_seconds", "Unix time of this server's latest automatic backup, or 0 if there is none. Each server takes a backup every 6 hours.")
	manualBackupTimeDesc = newDesc("backup_timestamp_seconds", "Unix time of the latest manual backup (llmos backup), or 0 if there is none.")

	backupStoreFailingDesc = newDesc("server_backup_store_failing", "1 if this server's latest attempt to copy its automatic backups to --backup-store failed, otherwise 0.")

	votersDesc          = newDesc("server_voters", "Number of voting servers in this server's Raft configuration, including unreachable servers.")
	pausedDesc          = newDesc("cluster_paused", "1 if the cluster was restored from a backup and starts no jobs until llmos resume is run, otherwise 0.")
	rotationWaitingDesc = newDesc("key_rotation_waiting", "1 while a key rotation waits for servers or nodes, by kind of key: ca or gossip. The planned retention of an old CA does not count. Otherwise, there is no series.", "kind")

	poolHostsDesc   = newDesc("pool_hosts", "Number of hosts of a node pool by state: starting, joined or deleting.", "pool", "state")
	poolFailingDesc = newDesc("pool_failing", "1 if the node pool has recently failed to create or delete a host, or keeps an unused host to protect its data, otherwise 0.", "pool")
	nodesDesc       = newDesc("nodes", "Number of nodes by state: ready, silent (the agent is not connected to the leader) or lost (unreachable for longer than a job's lost_after).", "state")
	devicesDesc     = newDesc("devices", "Number of GPUs by model and state: free, held (allocated) or unavailable. A partly allocated GPU counts as a fraction.", "model", "state")
	cpuCoresDesc    = newDesc("cpu_cores", "Number of CPU cores on all nodes by state: free, held (allocated) or unavailable.", "state")
	memoryBytesDesc = newDesc("memory_bytes", "Memory on all nodes by state: free, held (allocated) or unavailable.", "state")

	nodeDiskFreeDesc = newDesc("node_disk_free_bytes", "Free space on the filesystem that contains a node's task directories.", "node")
	nodeDiskSizeDesc = newDesc("node_disk_bytes", "Total size of the filesystem that contains a node's task directories.", "node")
	nodeHookDesc     = newDesc("node_hook_failing", "1 for each node whose prolog, epilog or health check is failing. Other nodes have no series.", "node")
	nodeUnfitDesc    = newDesc("node_unfit", "1 for each node whose agent reports that the node cannot accept tasks, for example because the disk is full. Other nodes have no series.", "node")
	deviceFaultDesc  = newDesc("device_fault", "1 for each unhealthy GPU. Healthy GPUs have no series.", "node", "device", "model", "health")

	artifactsDegradedDesc   = newDesc("artifact_versions_degraded", "Number of artifact versions that have fewer copies than requested, by state: lost (no copy), unavailable (all copies are on unreachable nodes) or under_replicated.", "state")
	checkpointsDegradedDesc = newDesc("checkpoints_degraded", "Number of checkpoints that have fewer copies than requested, by state: unavailable (all copies are on unreachable nodes) or under_replicated. Each rank's part of a step counts as one checkpoint.", "state")
	checkpointsLostDesc     = newDesc("checkpoints_lost_total", "Number of checkpoints on disk whose last copy was corrupt, missing or on a removed node.")

	jobsDesc          = newDesc("jobs", "Number of unfinished jobs by queue and state: pending, running, stopping or scheduled (a cron job).", "queue", "state")
	jobsEndedDesc     = newDesc("jobs_ended_total", "Number of jobs that have finished in this cluster, including jobs that are no longer in the job history. Each index of a job array and each service replica counts as one job. The array or service itself is not counted.", "outcome")
	oldestPendingDesc = newDesc("oldest_pending_seconds", "Longest current wait of any pending job in a queue. A queue without pending jobs has no series.", "queue")
	queueDevicesDesc  = newDesc("queue_devices_held", "Number of GPUs that are allocated to the jobs of a queue.", "queue")

	notificationsPendingDesc = newDesc("notifications_pending", "Number of notifications that wait for delivery.")
	notificationsDroppedDesc = newDesc("notifications_dropped", "Number of notifications that expired or did not fit in the outbox, summed over the existing destinations.")

	jobGPUIdleDesc       = newDesc("job_gpu_idle_seconds", "How long all GPUs of a running job have been idle. A job has no series if one of its GPUs is busy or has an unknown utilization. Service replicas and warm spares have no series.", "job_id", "queue")
	jobStepDesc          = newDesc("job_step", "Latest training step that a running job has reported.", "job", "job_id", "queue")
	jobTotalStepsDesc    = newDesc("job_steps", "Total number of training steps that a running job expects to run, as reported by the job.", "job", "job_id", "queue")
	jobValueDesc         = newDesc("job_value", "Latest value of a custom metric that a running job has reported, such as loss or tokens_per_s.", "job", "job_id", "queue", "name")
	jobProtectedStepDesc = newDesc("job_protected_step", "Newest checkpoint step of a running job that would survive the loss of any one node or machine. A copy in the job's store counts. A job has no series if no step would survive.", "job", "job_id", "queue", "failure")
	jobStoreFailingDesc  = newDesc("job_store_failing", "1 for each running job whose latest upload to its store failed. Other jobs have no series.", "job", "job_id", "queue")
	stalledRanksDesc     = newDesc("job_stalled_ranks", "Number of ranks of a running job that have stopped making progress. The value is 1 if all ranks have stalled at the same step.", "job", "job_id", "queue")

	desiredReplicasDesc     = newDesc("service_replicas_wanted", "Desired number of replicas of a service.", "service", "queue")
	readyReplicasDesc       = newDesc("service_replicas_ready", "Number of replicas of a service that are ready to receive requests.", "service", "queue")
	outstandingRequestsDesc = newDesc("service_requests_outstanding", "Number of in-flight requests on the replicas of a service.", "service", "queue")
	queuedRequestsDesc      = newDesc("service_requests_waiting", "Number of requests to a service that are queued until a replica is available.", "service", "queue")
	requestRateDesc         = newDesc("service_requests_per_second", "Rate of incoming requests to a service, averaged over the last minute.", "service", "queue")
	tokenRateDesc           = newDesc("service_completion_tokens_per_second", "Rate of completion tokens that a service generated, averaged over the last minute.", "service", "queue")
	requestsTotalDesc       = newDesc("service_requests_total", "Number of requests to a service that this server's gateway has handled, by HTTP status class.", "service", "queue", "code")
	requestLatencyDesc      = newDesc("service_request_seconds", "Time from the arrival of a request at this server's gateway to the end of the response.", "service", "queue")
	firstByteLatencyDesc    = newDesc("service_first_byte_seconds", "Time from the arrival of a request at this server's gateway to the first byte of the response.", "service", "queue")
	failureRatioDesc        = newDesc("service_requests_failed_ratio", "Fraction of a service's requests in the last minute that failed because of a replica error, from 0 to 1.", "service", "queue")

	taskCPUDesc            = newDesc("task_cpu_cores", "CPU usage of a task, in cores.", taskLabels...)
	taskMemoryDesc         = newDesc("task_memory_bytes", "Memory usage of a task, excluding the page cache.", taskLabels...)
	taskDiskDesc           = newDesc("task_disk_bytes", "Disk space that a task's private directories use.", taskLabels...)
	taskGPUMemoryDesc      = newDesc("task_gpu_memory_bytes", "GPU memory usage of a task.", taskLabels...)
	taskGPUUtilizationDesc = newDesc("task_gpu_utilisation_ratio", "Average utilization of the GPUs that a task has exclusively, from 0 to 1.", taskLabels...)
	taskDiskReadDesc       = newDesc("task_disk_read_bytes_per_second", "Rate at which a task reads from filesystems, including network filesystems.", taskLabels...)
	taskDiskWriteDesc      = newDesc("task_disk_write_bytes_per_second", "Rate at which a task writes to filesystems, including network filesystems.", taskLabels...)
	taskNetReceiveDesc     = newDesc("task_network_receive_bytes_per_second", "Rate at which a task's sockets receive data, including traffic within the node.", taskLabels...)
	taskNetSendDesc        = newDesc("task_network_send_bytes_per_second", "Rate at which a task's sockets send data, including traffic within the node.", taskLabels...)
	tasksOmittedDesc       = newDesc("tasks_left_out", "Number of running tasks that this scrape omitted from the task metrics because the scrape reached its task limit.")
)

// Prometheus renames the label job to exported_job, so job_id has the same value.
var taskLabels = []string{"job", "job_id", "rank", "node", "queue"}

// collector is a prometheus.Collector that reads all values at scrape time.
type collector struct{ src Source }

// Describe sends nothing, which makes the collector unchecked. The set of metrics depends on
// whether this server is the leader.
func (c *collector) Describe(chan<- *prometheus.Desc) {}

// Collect implements prometheus.Collector.
func (c *collector) Collect(out chan<- prometheus.Metric) {
	at := c.src.ServerStatus() // read first: a leader's state then includes all earlier leaders' counts, so counters never decrease
	sc := scrape{st: c.src.LocalState(), src: c.src, out: out}
	sc.collectServerStatus(at)
	sc.collectGatewayStats()
	if at.IsLeader {
		sc.collectClusterTotals()
		sc.collectNotifications()
		sc.collectMaintenance(at.NowMS)
		sc.collectNodes()
		sc.collectPools(at.NowMS)
		sc.collectContentHealth()
		sc.collectVolumes(at.NowMS)
		sc.collectJobs(at.NowMS)
	}
}

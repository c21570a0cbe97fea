package metrics

import (
	"cmp"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/sys/unix"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/server/gateway"
)

// scrape holds the state of one Prometheus scrape.
type scrape struct {
	st  *state.State
	src Source
	out chan<- prometheus.Metric
}

func (l *scrape) emitGauge(d *prometheus.Desc, value float64, labels ...string) {
	l.out <- prometheus.MustNewConstMetric(d, prometheus.GaugeValue, value, labels...)
}

func (l *scrape) collectServerStatus(s ServerStatus) {
	isLeader := 0.0
	if s.IsLeader {
		isLeader = 1
	}
	l.emitGauge(serverInfoDesc, 1, s.ServerID, s.Version)
	l.emitGauge(isLeaderDesc, isLeader)
	l.emitGauge(raftTermDesc, float64(s.Term))
	l.emitGauge(commitIndexDesc, float64(s.Commit))
	l.emitGauge(appliedIndexDesc, float64(s.Applied))
	l.emitGauge(certExpiryDesc, float64(s.CertExpiry.Unix()))
	l.emitGauge(caExpiryDesc, float64(s.CAExpiry.Unix()))
	l.emitGauge(autoBackupTimeDesc, float64(max(0, s.LastBackup.Unix())))
	l.out <- prometheus.MustNewConstMetric(auditLostDesc, prometheus.CounterValue, float64(s.AuditLost))
	if s.DiskSize > 0 {
		l.emitGauge(serverDiskFreeDesc, float64(s.DiskFree))
		l.emitGauge(serverDiskSizeDesc, float64(s.DiskSize))
	}
}

// jobTotalsStateVersion is the first state version that stores the counts of finished jobs and the
// time of the last backup.
const jobTotalsStateVersion = 6

// collectClusterTotals emits the counts of finished jobs and the time of the last manual backup.
func (l *scrape) collectClusterTotals() {
	c := l.st.Cluster()
	if c.GetStateVersion() < jobTotalsStateVersion {
		return
	}
	l.emitGauge(manualBackupTimeDesc, float64(c.SavedMs)/1000)
	for _, e := range []struct {
		outcome string
		jobs    int64
	}{{"succeeded", c.JobsSucceeded}, {"failed", c.JobsFailed}, {"cancelled", c.JobsCancelled}} {
		l.out <- prometheus.MustNewConstMetric(jobsEndedDesc, prometheus.CounterValue, float64(e.jobs), e.outcome)
	}
}

// enumLabel converts an enum value's name to a lowercase label without prefix.
func enumLabel(name, prefix string) string { return strings.ToLower(strings.TrimPrefix(name, prefix)) }

// Values of the "state" label of the capacity metrics.
const (
	stateFree        = "free"
	stateAllocated   = "held"
	stateUnavailable = "unavailable"
)

// capacityByState maps a "state" label value to an amount of a resource.
type capacityByState map[string]float64

// addCapacity adds allocated to the allocated total. The rest of capacity counts as free if
// available is set, and as unavailable otherwise.
func (a capacityByState) addCapacity(capacity, allocated float64, available bool) {
	a[stateAllocated] += allocated
	if available {
		a[stateFree] += capacity - allocated
	} else {
		a[stateUnavailable] += capacity - allocated
	}
}

func (l *scrape) collectNodes() {
	states := map[string]float64{}
	for n := range l.st.Nodes() {
		states[enumLabel(n.State.String(), "NODE_STATE_")]++
		l.collectNodeHealth(n)
	}
	for _, s := range slices.Sorted(maps.Keys(states)) {
		l.emitGauge(nodesDesc, states[s], s)
	}
	cpu, memory, byModel := capacityByState{}, capacityByState{}, map[string]capacityByState{}
	for a := range l.st.Accounts() {
		cpu.addCapacity(float64(a.CpuCapacity)/1000, float64(a.CpuAllocated)/1000, a.Available)
		memory.addCapacity(float64(a.MemoryCapacity), float64(a.MemoryAllocated), a.Available)
		for _, d := range a.Devices {
			if byModel[d.Model] == nil {
				byModel[d.Model] = capacityByState{}
			}
			byModel[d.Model].addCapacity(1, float64(d.ShareAllocated)/1000, a.Available && d.Available)
		}
	}
	for _, s := range []string{stateFree, stateAllocated, stateUnavailable} {
		l.emitGauge(cpuCoresDesc, cpu[s], s)
		l.emitGauge(memoryBytesDesc, memory[s], s)
		for _, model := range slices.Sorted(maps.Keys(byModel)) {
			l.emitGauge(devicesDesc, byModel[model][s], model, s)
		}
	}
}

// collectContentHealth emits the counts of lost and under-replicated content.
func (l *scrape) collectContentHealth() {
	h := l.st.ContentHealth()
	l.emitGauge(artifactsDegradedDesc, float64(h.Lost.GetArtifactVersions()), "lost")
	l.emitGauge(artifactsDegradedDesc, float64(h.Unavailable.GetArtifactVersions()), "unavailable")
	l.emitGauge(artifactsDegradedDesc, float64(h.UnderReplicated.GetArtifactVersions()), "under_replicated")
	l.emitGauge(checkpointsDegradedDesc, float64(h.Unavailable.GetCheckpoints()), "unavailable")
	l.emitGauge(checkpointsDegradedDesc, float64(h.UnderReplicated.GetCheckpoints()), "under_replicated")
	l.out <- prometheus.MustNewConstMetric(checkpointsLostDesc, prometheus.CounterValue, float64(h.CheckpointsLost))
}

// queueStateKey holds the labels of the llmos_jobs metric.
type queueStateKey struct{ queue, state string }

// oldestPendingByQueue returns, for each queue, the time since which the longest-pending job has
// been pending. Jobs are visited in submission order, and no job is pending before its submission.
// The scan can therefore stop soon after a pending job has been found in every queue.
func oldestPendingByQueue(st *state.State) map[string]int64 {
	since, queues, latest := map[string]int64{}, 0, int64(0)
	for _, n := range st.QueueCounts() {
		queues += min(int(n.Pending), 1)
	}
	for j := range st.UnfinishedJobs() {
		if len(since) == queues && j.SubmittedMs >= latest {
			break
		}
		if j.State != pb.JobState_JOB_STATE_PENDING {
			continue
		}
		queue, ready := state.JobQueue(j.Spec), cmp.Or(j.ReadyMs, j.SubmittedMs)
		if was, known := since[queue]; !known || ready < was {
			since[queue], latest = ready, max(latest, ready)
		}
	}
	return since
}

func (l *scrape) collectJobs(nowMS int64) {
	counts, pendingSince, allocated := map[queueStateKey]float64{}, oldestPendingByQueue(l.st), map[string]float64{}
	for queue := range pendingSince {
		counts[queueStateKey{queue, "pending"}] = float64(l.st.QueueCount(queue).Pending)
	}
	left := maxTasksPerScrape
	out := 0
	for j := range l.st.ActiveJobs() {
		queue := cmp.Or(j.GetSpec().GetQueue(), "default")
		counts[queueStateKey{queue, enumLabel(j.State.String(), "JOB_STATE_")}]++
		if state.IsService(j) {
			l.collectService(j, queue)
			continue
		}
		for t := range l.st.JobTasks(j.Id, j.Epoch) {
			held := l.st.Allocation(t.Id)
			allocated[queue] += float64(held.GetGpusBlockedMilli()) / 1000
			for _, g := range held.GetDevices() {
				allocated[queue] += float64(g.ShareMilli) / 1000
			}
		}
		shown, skipped := l.collectJobProgress(j, queue, left)
		left -= shown
		out += skipped
	}
	for _, k := range slices.SortedFunc(maps.Keys(counts), func(a, b queueStateKey) int {
		return cmp.Or(cmp.Compare(a.queue, b.queue), cmp.Compare(a.state, b.state))
	}) {
		l.emitGauge(jobsDesc, counts[k], k.queue, k.state)
	}
	for _, q := range slices.Sorted(maps.Keys(pendingSince)) {
		l.emitGauge(oldestPendingDesc, float64(max(0, nowMS-pendingSince[q]))/1000, q)
	}
	for _, q := range slices.Sorted(maps.Keys(allocated)) {
		l.emitGauge(queueDevicesDesc, allocated[q], q)
	}
	l.emitGauge(tasksOmittedDesc, float64(out))
}

// collectService emits the replica and traffic metrics of a service.
func (l *scrape) collectService(j *pb.Job, queue string) {
	l.emitGauge(desiredReplicasDesc, float64(j.Serving.Replicas), j.Id, queue)
	v := l.src.ServiceView(j.Id)
	if v == nil {
		return
	}
	l.emitGauge(readyReplicasDesc, float64(v.Ready), j.Id, queue)
	l.emitGauge(outstandingRequestsDesc, float64(v.Outstanding), j.Id, queue)
	l.emitGauge(queuedRequestsDesc, float64(v.Waiting), j.Id, queue)
	l.emitGauge(requestRateDesc, v.RequestsPerS, j.Id, queue)
	l.emitGauge(tokenRateDesc, v.TokensPerS, j.Id, queue)
	l.emitGauge(failureRatioDesc, v.FailedShare, j.Id, queue)
}

// collectJobProgress emits a running job's progress and the resource usage of at most limit tasks.
// It returns the number of tasks emitted and skipped.
func (l *scrape) collectJobProgress(j *pb.Job, queue string, limit int) (shown, skipped int) {
	var first *pb.Progress
	for _, p := range l.src.JobProgress(j.Id) {
		if first == nil || p.Rank < first.Rank {
			first = p
		}
		if p.Sample == nil {
			continue
		}
		if shown == limit {
			skipped++
			continue
		}
		shown++
		l.collectTaskUsage(j, queue, p)
	}
	l.emitGauge(stalledRanksDesc, float64(len(l.src.StalledRanks(j.Id))), j.Id, queue)
	if first.GetStep() == 0 {
		return shown, skipped
	}
	l.emitGauge(jobStepDesc, float64(first.Step), j.Id, queue)
	if first.Steps > 0 {
		l.emitGauge(jobTotalStepsDesc, float64(first.Steps), j.Id, queue)
	}
	names := slices.Sorted(maps.Keys(first.Values))
	for _, name := range names[:min(len(names), maxValuesPerJob)] {
		l.emitGauge(jobValueDesc, first.Values[name], j.Id, queue, strings.ToValidUTF8(name, "?"))
	}
	return shown, skipped
}

func (l *scrape) collectTaskUsage(j *pb.Job, queue string, p *pb.Progress) {
	node := l.st.Task(p.TaskId).GetNodeId()
	if n := l.st.Node(node); n.GetName() != "" {
		node = n.Name
	}
	labels := []string{j.Id, strconv.Itoa(int(p.Rank)), node, queue}
	s := p.Sample
	l.emitGauge(taskCPUDesc, float64(s.CpuMilli)/1000, labels...)
	l.emitGauge(taskMemoryDesc, float64(s.MemoryBytes), labels...)
	l.emitGauge(taskDiskDesc, float64(s.DiskBytes), labels...)
	l.emitGauge(taskGPUMemoryDesc, float64(s.GpuMemoryBytes), labels...)
	if s.GpuPercent >= 0 {
		l.emitGauge(taskGPUUtilizationDesc, float64(s.GpuPercent)/100, labels...)
	}
	if s.Disk != nil {
		l.emitGauge(taskDiskReadDesc, float64(s.Disk.InBytesPerS), labels...)
		l.emitGauge(taskDiskWriteDesc, float64(s.Disk.OutBytesPerS), labels...)
	}
	if s.Network != nil {
		l.emitGauge(taskNetReceiveDesc, float64(s.Network.InBytesPerS), labels...)
		l.emitGauge(taskNetSendDesc, float64(s.Network.OutBytesPerS), labels...)
	}
}

// DiskSpace returns the free and total bytes of the file system that contains dir, or zeros on
// error.
func DiskSpace(dir string) (free, size int64) {
	var s unix.Statfs_t
	if err := unix.Statfs(dir, &s); err != nil {
		return 0, 0
	}
	return int64(s.Bavail) * s.Bsize, int64(s.Blocks) * s.Bsize
}

// collectNodeHealth emits the disk, fitness and device health metrics of a node.
func (l *scrape) collectNodeHealth(n *pb.Node) {
	if s := l.src.NodeSample(n.Id); s != nil && n.DiskBytes > 0 {
		l.emitGauge(nodeDiskFreeDesc, float64(s.DiskFreeBytes), n.Name)
		l.emitGauge(nodeDiskSizeDesc, float64(n.DiskBytes), n.Name)
	}
	if n.Unfit != "" {
		l.emitGauge(nodeUnfitDesc, 1, n.Name)
	}
	for _, d := range n.Devices {
		if d.Health != pb.DeviceHealth_DEVICE_HEALTH_OK {
			l.emitGauge(deviceFaultDesc, 1, n.Name, d.Id, d.Model, enumLabel(d.Health.String(), "DEVICE_HEALTH_"))
		}
	}
}

// collectGatewayStats emits the request metrics of this server's gateway.
func (l *scrape) collectGatewayStats() {
	for _, s := range l.src.GatewayStats() {
		for i, n := range s.Responses {
			if n > 0 {
				l.out <- prometheus.MustNewConstMetric(requestsTotalDesc, prometheus.CounterValue, float64(n), s.ID, s.Queue, gateway.StatusClasses[i])
			}
		}
		l.emitHistogram(requestLatencyDesc, s.Latency, s.ID, s.Queue)
		l.emitHistogram(firstByteLatencyDesc, s.FirstByteLatency, s.ID, s.Queue)
	}
}

func (l *scrape) emitHistogram(d *prometheus.Desc, s gateway.Histogram, labels ...string) {
	if s.Count == 0 {
		return
	}
	below := make(map[float64]uint64, len(s.Cumulative))
	for i, n := range s.Cumulative {
		below[gateway.LatencyBuckets[i].Seconds()] = uint64(n)
	}
	l.out <- prometheus.MustNewConstHistogram(d, uint64(s.Count), s.Sum.Seconds(), below, labels...)
}

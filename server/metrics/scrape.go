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
	"llmos/server/pools"
)

// scrape holds the state of one Prometheus scrape.
type scrape struct {
	st  *state.State
	src Source
	out chan<- prometheus.Metric
}

func (sc *scrape) emitGauge(d *prometheus.Desc, value float64, labels ...string) {
	sc.out <- prometheus.MustNewConstMetric(d, prometheus.GaugeValue, value, labels...)
}

func boolValue(b bool) float64 {
	if b {
		return 1
	}
	return 0
}

func (sc *scrape) collectServerStatus(s ServerStatus) {
	sc.emitGauge(serverInfoDesc, 1, s.ServerID, s.Version)
	sc.emitGauge(isLeaderDesc, boolValue(s.IsLeader))
	sc.emitGauge(votersDesc, float64(s.Voters))
	sc.emitGauge(backupStoreFailingDesc, boolValue(s.BackupStoreFailing))
	sc.emitGauge(raftTermDesc, float64(s.Term))
	sc.emitGauge(commitIndexDesc, float64(s.Commit))
	sc.emitGauge(appliedIndexDesc, float64(s.Applied))
	sc.emitGauge(certExpiryDesc, float64(s.CertExpiry.Unix()))
	sc.emitGauge(caExpiryDesc, float64(s.CAExpiry.Unix()))
	sc.emitGauge(autoBackupTimeDesc, float64(max(0, s.LastBackup.Unix())))
	sc.out <- prometheus.MustNewConstMetric(auditLostDesc, prometheus.CounterValue, float64(s.AuditLost))
	if s.DiskSize > 0 {
		sc.emitGauge(serverDiskFreeDesc, float64(s.DiskFree))
		sc.emitGauge(serverDiskSizeDesc, float64(s.DiskSize))
	}
}

// collectClusterTotals emits the counts of finished jobs and the time of the last manual backup.
func (sc *scrape) collectClusterTotals() {
	c := sc.st.Cluster()
	sc.emitGauge(manualBackupTimeDesc, float64(c.SavedMs)/1000)
	for _, e := range []struct {
		outcome string
		jobs    int64
	}{{"succeeded", c.JobsSucceeded}, {"failed", c.JobsFailed}, {"cancelled", c.JobsCancelled}} {
		sc.out <- prometheus.MustNewConstMetric(jobsEndedDesc, prometheus.CounterValue, float64(e.jobs), e.outcome)
	}
}

// collectNotifications emits the size of the outbox and the number of dropped notifications.
func (sc *scrape) collectNotifications() {
	var dropped int64
	for d := range sc.st.Destinations() {
		dropped += d.Dropped
	}
	sc.emitGauge(notificationsPendingDesc, float64(sc.st.OutboxLen()))
	sc.emitGauge(notificationsDroppedDesc, float64(dropped))
}

// collectMaintenance emits the states that an administrator may have to end.
func (sc *scrape) collectMaintenance(nowMS int64) {
	c := sc.st.Cluster()
	sc.emitGauge(pausedDesc, boolValue(c.GetPaused()))
	if r := c.GetKeys().GetRotation(); r != nil && (r.Step != pb.RotationStep_ROTATION_STEP_USE || nowMS >= r.KeepUntilMs) {
		kind := "gossip"
		if r.Kind == pb.KeyKind_KEY_KIND_AUTHORITY {
			kind = "ca"
		}
		sc.emitGauge(rotationWaitingDesc, 1, kind)
	}
}

// nodeLabel returns the value of the label node. If several nodes have the same name, the name identifies
// the node that commands select by it, and the other nodes have their IDs.
func (sc *scrape) nodeLabel(id string) string {
	if name := sc.st.Node(id).GetName(); name != "" && sc.st.NodeByName(name).GetId() == id {
		return name
	}
	return id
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
func (s capacityByState) addCapacity(capacity, allocated float64, available bool) {
	s[stateAllocated] += allocated
	if available {
		s[stateFree] += capacity - allocated
	} else {
		s[stateUnavailable] += capacity - allocated
	}
}

func (sc *scrape) collectNodes() {
	states := map[string]float64{}
	for n := range sc.st.Nodes() {
		states[enumLabel(n.State.String(), "NODE_STATE_")]++
		sc.collectNodeHealth(n)
	}
	for _, s := range slices.Sorted(maps.Keys(states)) {
		sc.emitGauge(nodesDesc, states[s], s)
	}
	cpu, memory, byModel := capacityByState{}, capacityByState{}, map[string]capacityByState{}
	for a := range sc.st.Accounts() {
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
		sc.emitGauge(cpuCoresDesc, cpu[s], s)
		sc.emitGauge(memoryBytesDesc, memory[s], s)
		for _, model := range slices.Sorted(maps.Keys(byModel)) {
			sc.emitGauge(devicesDesc, byModel[model][s], model, s)
		}
	}
}

func (sc *scrape) collectPools(nowMS int64) {
	for p := range sc.st.Pools() {
		hosts := map[pb.PoolHostState]float64{}
		for h := range sc.st.PoolHosts(p.Spec.Name) {
			hosts[h.State]++
		}
		for s := pb.PoolHostState_POOL_HOST_STATE_STARTING; s <= pb.PoolHostState_POOL_HOST_STATE_DELETING; s++ {
			sc.emitGauge(poolHostsDesc, hosts[s], p.Spec.Name, enumLabel(s.String(), "POOL_HOST_STATE_"))
		}
		isFailing := pools.Problem(sc.st, p, nowMS) != "" || pools.DescribeBlockedReleases(sc.st, p, sc.src.ServerStatus().Servers, nowMS) != ""
		sc.emitGauge(poolFailingDesc, boolValue(isFailing), p.Spec.Name)
	}
}

// collectContentHealth emits the counts of lost and under-replicated content.
func (sc *scrape) collectContentHealth() {
	h := sc.src.ContentHealth()
	sc.emitGauge(artifactsDegradedDesc, float64(h.Lost.GetArtifactVersions()), "lost")
	sc.emitGauge(artifactsDegradedDesc, float64(h.Unavailable.GetArtifactVersions()), "unavailable")
	sc.emitGauge(artifactsDegradedDesc, float64(h.UnderReplicated.GetArtifactVersions()), "under_replicated")
	sc.emitGauge(checkpointsDegradedDesc, float64(h.Unavailable.GetCheckpoints()), "unavailable")
	sc.emitGauge(checkpointsDegradedDesc, float64(h.UnderReplicated.GetCheckpoints()), "under_replicated")
	sc.out <- prometheus.MustNewConstMetric(checkpointsLostDesc, prometheus.CounterValue, float64(h.CheckpointsLost))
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

func (sc *scrape) collectJobs(nowMS int64) {
	counts, pendingSince, allocated := map[queueStateKey]float64{}, oldestPendingByQueue(sc.st), map[string]float64{}
	for queue := range pendingSince {
		counts[queueStateKey{queue, "pending"}] = float64(sc.st.QueueCount(queue).Pending)
	}
	left := maxTasksPerScrape
	out := 0
	for j := range sc.st.ActiveJobs() {
		queue := cmp.Or(j.GetSpec().GetQueue(), "default")
		counts[queueStateKey{queue, enumLabel(j.State.String(), "JOB_STATE_")}]++
		if state.IsService(j) {
			sc.collectService(j, queue)
			continue
		}
		for t := range sc.st.JobTasks(j.Id, j.Epoch) {
			held := sc.st.Allocation(t.Id)
			allocated[queue] += float64(held.GetGpusBlockedMilli()) / 1000
			for _, g := range held.GetDevices() {
				allocated[queue] += float64(g.ShareMilli) / 1000
			}
		}
		shown, skipped := sc.collectJobProgress(j, queue, left)
		sc.collectIdleGPUs(j, queue, nowMS)
		sc.collectProtectedSteps(j, queue)
		left -= shown
		out += skipped
	}
	for _, k := range slices.SortedFunc(maps.Keys(counts), func(a, b queueStateKey) int {
		return cmp.Or(cmp.Compare(a.queue, b.queue), cmp.Compare(a.state, b.state))
	}) {
		sc.emitGauge(jobsDesc, counts[k], k.queue, k.state)
	}
	for _, q := range slices.Sorted(maps.Keys(pendingSince)) {
		sc.emitGauge(oldestPendingDesc, float64(max(0, nowMS-pendingSince[q]))/1000, q)
	}
	for _, q := range slices.Sorted(maps.Keys(allocated)) {
		sc.emitGauge(queueDevicesDesc, allocated[q], q)
	}
	sc.emitGauge(tasksOmittedDesc, float64(out))
}

// collectProtectedSteps emits the newest steps of a job that would survive a failure.
func (sc *scrape) collectProtectedSteps(j *pb.Job, queue string) {
	if j.SavedMs == 0 && j.Store == nil {
		return
	}
	protection := sc.st.CheckpointProtection(j, sc.st.SavedSteps(j.Id))
	if c := protection.GetNodeLoss(); c != nil {
		sc.emitGauge(jobProtectedStepDesc, float64(c.Step), j.Id, j.Id, queue, "node")
	}
	if c := protection.GetMachineLoss(); c != nil {
		sc.emitGauge(jobProtectedStepDesc, float64(c.Step), j.Id, j.Id, queue, "machine")
	}
}

// collectIdleGPUs emits the idle time of a job whose GPUs are all idle.
func (sc *scrape) collectIdleGPUs(j *pb.Job, queue string, nowMS int64) {
	byTask := map[string]int64{}
	for _, p := range sc.src.JobProgress(j.Id) {
		// The last report from an unreachable node may be outdated.
		if ms := p.GpuMeter.GetIdleMs(); ms > 0 && sc.st.Node(sc.st.Task(p.TaskId).GetNodeId()).GetState() == pb.NodeState_NODE_STATE_READY {
			byTask[p.TaskId] = ms
		}
	}
	if len(byTask) == 0 {
		return
	}
	if ms := sc.st.JobIdleGPUMS(j, nowMS, func(taskID string) int64 { return byTask[taskID] }); ms > 0 {
		sc.emitGauge(jobGPUIdleDesc, float64(ms)/1000, j.Id, queue)
	}
}

// collectService emits the replica and traffic metrics of a service.
func (sc *scrape) collectService(j *pb.Job, queue string) {
	sc.emitGauge(desiredReplicasDesc, float64(j.Serving.Replicas), j.Id, queue)
	v := sc.src.ServiceView(j.Id)
	if v == nil {
		return
	}
	sc.emitGauge(readyReplicasDesc, float64(v.Ready), j.Id, queue)
	sc.emitGauge(outstandingRequestsDesc, float64(v.Outstanding), j.Id, queue)
	sc.emitGauge(queuedRequestsDesc, float64(v.Waiting), j.Id, queue)
	sc.emitGauge(requestRateDesc, v.RequestsPerS, j.Id, queue)
	sc.emitGauge(tokenRateDesc, v.TokensPerS, j.Id, queue)
	sc.emitGauge(failureRatioDesc, v.FailedShare, j.Id, queue)
}

// collectJobProgress emits a running job's progress and the resource usage of at most limit tasks.
// It returns the number of tasks emitted and skipped.
func (sc *scrape) collectJobProgress(j *pb.Job, queue string, limit int) (shown, skipped int) {
	var first *pb.Progress
	for _, p := range sc.src.JobProgress(j.Id) {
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
		sc.collectTaskUsage(j, queue, p)
	}
	sc.emitGauge(stalledRanksDesc, float64(len(sc.src.StalledRanks(j.Id))), j.Id, j.Id, queue)
	if j.Store.GetError() != "" && state.JobStore(sc.st, j.Spec) != "" {
		sc.emitGauge(jobStoreFailingDesc, 1, j.Id, j.Id, queue)
	}
	if first.GetStep() == 0 {
		return shown, skipped
	}
	sc.emitGauge(jobStepDesc, float64(first.Step), j.Id, j.Id, queue)
	if first.Steps > 0 {
		sc.emitGauge(jobTotalStepsDesc, float64(first.Steps), j.Id, j.Id, queue)
	}
	names := slices.Sorted(maps.Keys(first.Values))
	for _, name := range names[:min(len(names), maxValuesPerJob)] {
		sc.emitGauge(jobValueDesc, first.Values[name], j.Id, j.Id, queue, strings.ToValidUTF8(name, "?"))
	}
	return shown, skipped
}

func (sc *scrape) collectTaskUsage(j *pb.Job, queue string, p *pb.Progress) {
	labels := []string{j.Id, j.Id, strconv.Itoa(int(p.Rank)), sc.nodeLabel(sc.st.Task(p.TaskId).GetNodeId()), queue}
	s := p.Sample
	sc.emitGauge(taskCPUDesc, float64(s.CpuMilli)/1000, labels...)
	sc.emitGauge(taskMemoryDesc, float64(s.MemoryBytes), labels...)
	sc.emitGauge(taskDiskDesc, float64(s.DiskBytes), labels...)
	sc.emitGauge(taskGPUMemoryDesc, float64(s.GpuMemoryBytes), labels...)
	if s.GpuPercent >= 0 {
		sc.emitGauge(taskGPUUtilizationDesc, float64(s.GpuPercent)/100, labels...)
	}
	if s.Disk != nil {
		sc.emitGauge(taskDiskReadDesc, float64(s.Disk.InBytesPerS), labels...)
		sc.emitGauge(taskDiskWriteDesc, float64(s.Disk.OutBytesPerS), labels...)
	}
	if s.Network != nil {
		sc.emitGauge(taskNetReceiveDesc, float64(s.Network.InBytesPerS), labels...)
		sc.emitGauge(taskNetSendDesc, float64(s.Network.OutBytesPerS), labels...)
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
func (sc *scrape) collectNodeHealth(n *pb.Node) {
	node := sc.nodeLabel(n.Id)
	if s := sc.src.NodeSample(n.Id); s != nil && n.DiskBytes > 0 {
		sc.emitGauge(nodeDiskFreeDesc, float64(s.DiskFreeBytes), node)
		sc.emitGauge(nodeDiskSizeDesc, float64(n.DiskBytes), node)
	}
	if n.HookFailure != nil {
		sc.emitGauge(nodeHookDesc, 1, node)
	}
	if n.Unfit != "" {
		sc.emitGauge(nodeUnfitDesc, 1, node)
	}
	for _, d := range n.Devices {
		if d.Health != pb.DeviceHealth_DEVICE_HEALTH_OK {
			sc.emitGauge(deviceFaultDesc, 1, node, d.Id, d.Model, enumLabel(d.Health.String(), "DEVICE_HEALTH_"))
		}
	}
}

// collectGatewayStats emits the request metrics of this server's gateway.
func (sc *scrape) collectGatewayStats() {
	for _, s := range sc.src.GatewayStats() {
		for i, n := range s.Responses {
			if n > 0 {
				sc.out <- prometheus.MustNewConstMetric(requestsTotalDesc, prometheus.CounterValue, float64(n), s.ID, s.Queue, gateway.StatusClasses[i])
			}
		}
		sc.emitHistogram(requestLatencyDesc, s.Latency, s.ID, s.Queue)
		sc.emitHistogram(firstByteLatencyDesc, s.FirstByteLatency, s.ID, s.Queue)
	}
}

func (sc *scrape) emitHistogram(d *prometheus.Desc, s gateway.Histogram, labels ...string) {
	if s.Count == 0 {
		return
	}
	below := make(map[float64]uint64, len(s.Cumulative))
	for i, n := range s.Cumulative {
		below[gateway.LatencyBuckets[i].Seconds()] = uint64(n)
	}
	sc.out <- prometheus.MustNewConstHistogram(d, uint64(s.Count), s.Sum.Seconds(), below, labels...)
}

//go:build !race

package simulation

import (
	"bytes"
	"fmt"
	"maps"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"llmos/agent/reconcile"
	"llmos/agent/volume"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
)

// This file models the volume manager of an agent. The real rules in package volume make every decision.

const (
	volumeRetryInterval = 30 * time.Second
	bytesPerWrite       = 256 << 10
	diskFullError       = "no space left on device"
)

// volumeModel has the directories of a node, which survive a restart of the agent.
type volumeModel struct {
	n             *node
	dirs          []*volumeDir
	diskFullUntil time.Duration

	orders   *pb.VolumeOrders // of the last pass
	passAt   time.Duration
	stores   map[string]*volumeStore  // by volume ID
	answered map[string]time.Duration // when the node may repeat each report
}

type volumeDir struct {
	record     *volume.Record
	files      writes
	isSetAside bool
}

func (d *volumeDir) volumeID() string { return d.record.Definition.Id }

// volumeStore is a directory that the node is storing or has reported.
type volumeStore struct {
	dir        *volumeDir
	report     *pb.VolumeReport
	generation uint64
	doneAt     time.Duration
	sent       *pb.Checkpoint // nil until the files are stored
}

// restart forgets what only the agent's process has.
func (m *volumeModel) restart() {
	m.orders = nil
	m.stores = map[string]*volumeStore{}
	m.answered = map[string]time.Duration{}
}

func (m *volumeModel) requestPass() { m.passAt = 0 }

func (m *volumeModel) hasProcesses(taskID string) bool {
	i, found := m.n.findTask(taskID)
	return found && m.n.tasks[i].Phase != reconcile.Ended
}

func (m *volumeModel) remove(d *volumeDir) {
	m.n.c.volumes.checkDeletion(m.n, d)
	m.dirs = slices.DeleteFunc(m.dirs, func(other *volumeDir) bool { return other == d })
}

// openVolumes reports whether a starting task has all its directories. It can end the task.
func (t *task) openVolumes() bool {
	for _, v := range t.Assignment.Volumes[len(t.volumeDirs):] {
		d, failure := t.n.volumes.open(t, v)
		if d == nil && failure == "" && t.n.c.Now() > t.since+stagingTimeout {
			failure = "timeout"
		}
		if failure != "" {
			t.end(&pb.TaskReport{State: pb.TaskState_TASK_STATE_FAILED, ExitCode: 125, Blameless: true, Reason: "no volume: " + failure})
		}
		if d == nil {
			return false
		}
		t.volumeDirs = append(t.volumeDirs, d)
	}
	return true
}

// open returns the directory for a task, or the reason for a failure. It returns neither if the task must wait.
func (m *volumeModel) open(t *task, v *pb.AssignedVolume) (d *volumeDir, failure string) {
	if v.Obstacle != "" {
		return nil, v.Obstacle
	}
	id := v.Definition.Id
	delete(m.stores, id)
	m.requestPass()
	var old *volume.Record
	if i := slices.IndexFunc(m.dirs, func(d *volumeDir) bool { return d.volumeID() == id && !d.isSetAside }); i >= 0 {
		d = m.dirs[i]
		old = d.record
	}
	if old != nil && old.TaskID != t.id() && m.hasProcesses(old.TaskID) {
		return nil, ""
	}
	opened := volume.OpenedRecord(v, t.id(), m.n.id)
	switch volume.ChooseOpening(old, v) {
	case volume.Missing:
		return nil, "the directory is missing"
	case volume.UseExisting:
		m.n.c.Logf("volume-reused %s by %s", v.Definition.Name, t.id())
		d.record = opened
		return d, ""
	}
	if old != nil && old.IsRecorded {
		m.remove(d)
	} else if old != nil {
		d.isSetAside = true
	}
	if v.Content != nil && !m.n.store.fetch(v.Content) {
		return nil, ""
	}
	d = &volumeDir{record: opened, files: m.n.c.volumes.stored[string(opened.Digest)]}
	m.dirs = append(m.dirs, d)
	return d, ""
}

func (m *volumeModel) tick() {
	c := m.n.c
	if len(m.stores) > 0 {
		for _, id := range slices.Sorted(maps.Keys(m.stores)) {
			m.continueStore(m.stores[id])
		}
	}
	orders := m.n.agent.VolumeOrders
	if orders == nil || orders == m.orders && c.Now() < m.passAt {
		return
	}
	m.orders = orders
	m.passAt = c.Now() + volumeRetryInterval
	for _, d := range slices.Clone(m.dirs) {
		if m.stores[d.volumeID()] == nil {
			m.reconcile(d)
		}
	}
	for _, order := range orders.Orders {
		hasLease := func(d *volumeDir) bool { return d.volumeID() == order.Definition.Id && d.record.Lease == order.Lease }
		if order.EndedTaskId == "" || m.hasProcesses(order.EndedTaskId) || slices.ContainsFunc(m.dirs, hasLease) {
			continue
		}
		if report := volume.ReportWithoutDirectory(order); m.isDue(report) {
			m.send(report, &pb.Checkpoint{})
		}
	}
}

func (m *volumeModel) reconcile(d *volumeDir) {
	c := m.n.c
	r := d.record
	switch volume.NextStep(r, m.orders, m.hasProcesses(r.TaskID), d.isSetAside) {
	case volume.Delete:
		m.remove(d)
	case volume.Acknowledge:
		r.Generation = m.orders.Generation
		m.reconcile(d)
	case volume.ReportInUse:
		if report := r.Report(m.orders, pb.VolumeOutcome_VOLUME_OUTCOME_IN_USE); m.isDue(report) {
			m.send(report, &pb.Checkpoint{Proof: r.Proof})
		}
	case volume.Store:
		if report := r.Report(m.orders, pb.VolumeOutcome_VOLUME_OUTCOME_STORED); m.isDue(report) {
			report.UsedBytes = int64(len(d.files)) * bytesPerWrite
			doneAt := c.Now() + Pick(c.World, 0, time.Second, 10*time.Second)
			m.stores[d.volumeID()] = &volumeStore{dir: d, report: report, generation: m.orders.Generation, doneAt: doneAt}
		}
	}
}

func (m *volumeModel) isDue(report *pb.VolumeReport) bool {
	key := fmt.Sprintln(report.Definition.Id, report.Lease, report.TaskId, report.Outcome == pb.VolumeOutcome_VOLUME_OUTCOME_IN_USE)
	if m.n.c.Now() < m.answered[key] {
		return false
	}
	m.answered[key] = m.n.c.Now() + volumeRetryInterval/2
	return true
}

func (m *volumeModel) send(report *pb.VolumeReport, k *pb.Checkpoint) {
	k.Artifact = taskconventions.VolumeArtifact(report.Definition.Id)
	k.JobId = "volume"
	k.Epoch = report.Lease
	m.n.agent.Outbox.PutCheckpointReport(&pb.CheckpointReport{Volume: report, Checkpoint: k})
}

func (m *volumeModel) continueStore(s *volumeStore) {
	c := m.n.c
	if s.sent != nil || c.Now() < s.doneAt {
		return
	}
	if c.Now() < m.diskFullUntil {
		m.failStore(s, diskFullError)
		return
	}
	r := s.dir.record
	r.Digest = c.volumes.addToStore(m.n, s.dir.files)
	r.IsStored = true
	s.sent = &pb.Checkpoint{Name: taskconventions.VolumeContentName, ManifestSha256: r.Digest, SizeBytes: 1, Files: 1, Proof: r.Proof}
	m.send(s.report, s.sent)
}

func (m *volumeModel) failStore(s *volumeStore, reason string) {
	delete(m.stores, s.dir.volumeID())
	report := proto.CloneOf(s.report)
	report.Outcome = pb.VolumeOutcome_VOLUME_OUTCOME_FAILED
	report.Error = reason
	m.send(report, &pb.Checkpoint{Proof: s.dir.record.Proof})
}

// acknowledge ends the store whose report the servers have answered.
func (m *volumeModel) acknowledge(report *pb.CheckpointReport, unknown []*pb.Checkpoint) {
	s := m.stores[report.Volume.Definition.Id]
	if s == nil || s.sent != report.Checkpoint {
		return
	}
	isRejected := func(k *pb.Checkpoint) bool {
		return keyOf(k) == keyOf(s.sent) && bytes.Equal(k.ManifestSha256, s.sent.ManifestSha256)
	}
	if slices.ContainsFunc(unknown, isRejected) {
		m.failStore(s, "the servers did not accept the files")
		return
	}
	delete(m.stores, s.dir.volumeID())
	s.dir.record.IsRecorded = true
	s.dir.record.Generation = s.generation
	m.requestPass()
}

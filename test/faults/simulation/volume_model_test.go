//go:build !race

package simulation

import (
	"bytes"
	"fmt"
	"maps"
	"slices"
	"time"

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
	// rewrittenBytes is the size of a volume whose files change completely with each write.
	rewrittenBytes = 600 << 20
)

// volumeModel has the directories of a node, which survive a restart of the agent.
type volumeModel struct {
	n             *node
	dirs          []*volumeDir
	diskFullUntil time.Duration
	boots         int

	orders   *pb.VolumeOrders // of the last pass
	passAt   time.Duration
	stores   map[string]*volumeStore  // by volume ID
	answered map[string]time.Duration // when the node may repeat each report
	savedAt  map[string]time.Duration // by volume ID
}

type volumeDir struct {
	record     *volume.Record
	files      writes
	isSetAside bool
	onDisk     writes // the files as of the last sync
	syncedTask string
}

func (d *volumeDir) sync() {
	d.onDisk = d.files
	d.syncedTask = d.record.TaskID
}

func (d *volumeDir) volumeID() string { return d.record.Definition.Id }

// volumeStore is a directory that the node is offering, storing or has reported.
type volumeStore struct {
	dir       *volumeDir
	step      volume.Step
	orders    *pb.VolumeOrders
	files     writes
	doneAt    time.Duration
	isOffer   bool
	hasFailed bool           // the offer follows a failed store
	sent      *pb.Checkpoint // nil until the files are stored
}

func (m *volumeModel) bootID() string { return fmt.Sprint(m.n.id, "/", m.boots) }

func (m *volumeModel) noteCrash(d *volumeDir) {
	if d.record.HasCrashed(m.bootID(), d.syncedTask == d.record.TaskID) {
		d.record.IsUnclean = true
		d.record.BootID = m.bootID()
	}
}

// restart forgets what only the agent's process has.
func (m *volumeModel) restart() {
	m.orders = nil
	m.stores = map[string]*volumeStore{}
	m.answered = map[string]time.Duration{}
	m.savedAt = map[string]time.Duration{}
}

func (m *volumeModel) requestPass() { m.passAt = 0 }

func (m *volumeModel) hasProcesses(taskID string) bool {
	i, found := m.n.findTask(taskID)
	return found && m.n.tasks[i].Phase != reconcile.Ended
}

// remove deletes a directory. A node that cannot store the files must rely on the copies of others.
func (m *volumeModel) remove(d *volumeDir, cannotStore bool) {
	m.n.c.volumes.checkDeletion(m.n, d)
	m.dirs = slices.DeleteFunc(m.dirs, func(other *volumeDir) bool { return other == d })
	if !cannotStore {
		m.n.c.volumes.checkLastCopy(m.n, d.volumeID(), d.files.label().digest())
	}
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
	m.savedAt[id] = m.n.c.Now()
	switch volume.ChooseOpening(old, v) {
	case volume.Missing:
		return nil, "the directory is missing"
	case volume.UseExisting:
		m.n.c.Logf("volume-reused %s by %s", v.Definition.Name, t.id())
		m.noteCrash(d)
		d.record = volume.OpenedRecord(old, v, t.id(), m.bootID())
		return d, ""
	}
	if old != nil {
		d.isSetAside = true
	}
	if v.Content != nil && !m.n.store.fetch(v.Content) {
		return nil, ""
	}
	opened := volume.OpenedRecord(nil, v, t.id(), m.bootID())
	files := m.n.c.volumes.stored[string(opened.Digest)]
	d = &volumeDir{record: opened, files: files, onDisk: files}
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
		canAnswer := func(d *volumeDir) bool {
			return d.volumeID() == order.Definition.Id && volume.CanAnswer(d.record, order, d.isSetAside)
		}
		if order.EndedTaskId == "" && !order.NeedsRepair || m.hasProcesses(order.EndedTaskId) || slices.ContainsFunc(m.dirs, canAnswer) {
			continue
		}
		if report := volume.ReportWithoutDirectory(order); m.isDue(report, volume.Keep) {
			m.send(report, &pb.Checkpoint{})
		}
	}
}

func (m *volumeModel) reconcile(d *volumeDir) {
	r := d.record
	switch step := volume.NextStep(r, m.orders, m.hasProcesses(r.TaskID), d.isSetAside); step {
	case volume.Delete:
		m.remove(d, false)
	case volume.Acknowledge:
		r.Generation = m.orders.Generation
		m.reconcile(d)
	case volume.ReportInUse:
		if report := r.Report(m.orders, step); m.isDue(report, step) {
			m.send(report, &pb.Checkpoint{Proof: r.Proof})
		}
	case volume.Save:
		order := volume.FindOrder(m.orders, d.volumeID())
		dueAt := m.savedAt[d.volumeID()] + time.Duration(order.SaveIntervalMs)*time.Millisecond
		if order.SaveRequest > 0 && m.isDue(r.Report(m.orders, step), step) || m.n.c.Now() >= dueAt {
			m.savedAt[d.volumeID()] = m.n.c.Now()
			m.beginStore(d, step)
		}
		m.passAt = min(m.passAt, dueAt)
	case volume.Store, volume.Repair, volume.Release:
		if m.isDue(r.Report(m.orders, step), step) {
			m.beginStore(d, step)
		}
	}
}

func (m *volumeModel) beginStore(d *volumeDir, step volume.Step) {
	c := m.n.c
	s := &volumeStore{dir: d, step: step, orders: m.orders, files: d.files,
		doneAt: c.Now() + Pick(c.World, 0, 0, time.Second, 10*time.Second)}
	m.stores[d.volumeID()] = s
	if step == volume.Release {
		m.offer(s, "")
	}
}

func (m *volumeModel) offer(s *volumeStore, storeError string) {
	s.isOffer = true
	s.hasFailed = storeError != ""
	s.sent = &pb.Checkpoint{ManifestSha256: make([]byte, len(anyDigest))}
	copy(s.sent.ManifestSha256, s.dir.record.Digest)
	m.send(s.dir.record.Offer(storeError), s.sent)
}

func (m *volumeModel) isDue(report *pb.VolumeReport, step volume.Step) bool {
	key := fmt.Sprintln(report.Definition.Id, report.Lease, report.TaskId, report.SaveRequest, step)
	if m.n.c.Now() < m.answered[key] {
		return false
	}
	m.answered[key] = m.n.c.Now() + volumeRetryInterval/2
	return true
}

func (m *volumeModel) send(report *pb.VolumeReport, k *pb.Checkpoint) {
	k.Artifact = taskconventions.VolumeArtifact(report.Definition.Id)
	k.JobId = "volume"
	if report.Outcome == pb.VolumeOutcome_VOLUME_OUTCOME_OFFERED {
		k.JobId = "volume-offer"
	}
	k.Epoch = report.Lease
	k.Step = int64(report.Sequence)
	m.n.agent.Outbox.PutCheckpointReport(&pb.CheckpointReport{Volume: report, Checkpoint: k})
}

func (m *volumeModel) continueStore(s *volumeStore) {
	c := m.n.c
	if s.sent != nil || c.Now() < s.doneAt {
		return
	}
	r := s.dir.record
	digest := s.files.label().digest()
	if s.step == volume.Save && !volume.IsNews(volume.FindOrder(s.orders, s.dir.volumeID()), digest) {
		m.endStore(s)
		return
	}
	if c.Now() < m.diskFullUntil && !m.n.store.has(digest) {
		m.failStore(s, diskFullError)
		return
	}
	c.volumes.addToStore(m.n, s.files)
	r.Sequence++
	s.dir.onDisk = s.dir.files
	if s.step != volume.Save {
		m.noteCrash(s.dir)
		r.IsRecorded = r.IsRecorded && bytes.Equal(r.Digest, digest)
		r.Digest = digest
		r.IsStored = true
	}
	report := r.Report(s.orders, s.step)
	report.UsedBytes = int64(len(s.files)) * bytesPerWrite
	report.AddedBytes = bytesPerWrite
	if c.hasRewrittenVolumes() {
		report.UsedBytes = rewrittenBytes
		report.AddedBytes = rewrittenBytes
		report.RewrittenBytes = rewrittenBytes
	}
	s.sent = &pb.Checkpoint{Name: taskconventions.VolumeContentName, ManifestSha256: digest, SizeBytes: 1, Files: 1, Proof: r.Proof}
	m.send(report, s.sent)
}

func (m *volumeModel) endStore(s *volumeStore) {
	delete(m.stores, s.dir.volumeID())
	m.requestPass()
}

func (m *volumeModel) failStore(s *volumeStore, reason string) {
	r := s.dir.record
	if s.step == volume.Release && r.IsRecorded {
		m.offer(s, reason)
		return
	}
	m.endStore(s)
	if report := r.FailureReport(s.orders, s.step, reason); report != nil && s.step != volume.Release {
		m.send(report, &pb.Checkpoint{Proof: r.Proof})
	}
}

// acknowledge continues the step whose report the servers have answered.
func (m *volumeModel) acknowledge(report *pb.CheckpointReport, unknown []*pb.Checkpoint) {
	s := m.stores[report.Volume.Definition.Id]
	if s == nil || s.sent != report.Checkpoint {
		return
	}
	isRejected := slices.ContainsFunc(unknown, func(k *pb.Checkpoint) bool {
		return keyOf(k) == keyOf(s.sent) && bytes.Equal(k.ManifestSha256, s.sent.ManifestSha256)
	})
	switch r := s.dir.record; {
	case isRejected && s.hasFailed:
	case isRejected && s.isOffer:
		s.isOffer = false
		s.sent = nil
		return
	case isRejected:
		m.failStore(s, "the servers did not accept the files")
		return
	case s.step == volume.Release:
		m.remove(s.dir, s.hasFailed)
	case s.step == volume.Save:
		m.n.c.Logf("volume-saved %s on %s", s.files.label(), m.n.id)
		r.IsUnclean = false
	default:
		if s.step == volume.Repair {
			m.n.c.Logf("volume-repaired %s on %s", s.files.label(), m.n.id)
		}
		r.IsRecorded = true
		r.Generation = s.orders.Generation
	}
	m.endStore(s)
}

//go:build !race

package simulation

import (
	"bytes"
	"fmt"
	"maps"
	"slices"
	"time"

	"llmos/agent/reconcile"
	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
)

// This file checks that a volume has one writer, and that only an explicit recovery discards a write. The
// checks follow the tasks' writes and the users' commands. They do not use the servers' leases.

// volumeReportTime is how long a connected node may need to report its directories after a restore.
const volumeReportTime = volumeRetryInterval + reconnectTime

// writes is the content of a directory, as the list of all writes to it. A value is never modified.
type writes []string

func (w writes) includes(other writes) bool {
	return len(w) >= len(other) && slices.Equal(w[:len(other)], other)
}

func (w writes) label() content {
	if len(w) == 0 {
		return content{producer: "empty volume"}
	}
	return content{producer: w[len(w)-1], step: int64(len(w))}
}

// volumeHistory is what the users can expect of one volume.
type volumeHistory struct {
	newest writes // what the next task must find
	// tasks has the IDs of the tasks that were placed since a user last gave up files. An earlier task may
	// still run on an unreachable node, but its writes do not count.
	tasks     map[string]bool
	resetAt   uint64   // index of the last command that gave up files
	isUndone  bool     // a restore has undone such a command, so the users cannot know which files are current
	abandoned []writes // the files of returned nodes, which must stay stored

	// ages numbers the states since the last reset in the order in which they arose, by digest.
	ages      map[string]int
	protected string // digest of the newest clean state that has had its copies; may be empty
}

// addState makes files the newest state.
func (h *volumeHistory) addState(files writes) {
	h.newest = files
	if h.ages == nil {
		h.ages = map[string]int{}
	}
	h.ages[string(files.label().digest())] = len(h.ages) + 1
}

// volumePromises holds the history of every volume.
type volumePromises struct {
	c         *cluster
	histories map[string]*volumeHistory // by volume ID
	stored    map[string]writes         // by digest
	torn      map[string]bool           // the digests of the states that power cuts have damaged
	recorded  map[string]bool           // the digests that have been a version of a volume
}

func newVolumePromises(c *cluster) *volumePromises {
	return &volumePromises{c: c, histories: map[string]*volumeHistory{}, stored: map[string]writes{}, torn: map[string]bool{},
		recorded: map[string]bool{}}
}

func (p *volumePromises) addToStore(n *node, files writes) (digest []byte) {
	digest = n.store.addUnreported(files.label())
	p.stored[string(digest)] = files
	return digest
}

func (p *volumePromises) versions(volumeID string) []*pb.ArtifactVersion {
	return slices.Collect(p.c.State().ArtifactVersionsBefore(taskconventions.VolumeArtifact(volumeID), 0))
}

func (p *volumePromises) checkEntry(before *state.State, commands []*pb.Command, results []*pb.Result) {
	defer p.checkProtection(before, commands)
	for i, command := range commands {
		if change := command.GetChangeVolume(); change != nil && results[i].Fault == nil {
			p.recordChange(change, results[i].VolumeId)
		}
		if report := command.GetReportVolume(); report != nil {
			r := report.Report
			p.c.Logf("volume-report %s from %s: lease %d of %s is %s %s %s", r.Definition.Name, report.NodeId, r.Lease, r.TaskId, r.Outcome,
				r.Error, results[i].Fault.GetMessage())
			p.recordVersions(r.Definition.Id)
		}
	}
}

func (p *volumePromises) recordVersions(volumeID string) {
	for _, version := range p.versions(volumeID) {
		p.recorded[string(version.ManifestSha256)] = true
	}
}

func (p *volumePromises) recordPlacement(job *pb.Job) {
	for _, m := range state.VolumeMounts(job.Spec) {
		p.histories[m.Id].tasks[state.TaskID(job.Id, job.Epoch, 0)] = true
		p.c.damageMovingVolume(p.c.State().Volume(m.Id))
	}
}

func (p *volumePromises) recordChange(change *pb.ChangeVolume, id string) {
	st := p.c.State()
	v := st.Volume(id)
	h := p.histories[id]
	reset := func(files writes) {
		h.newest = files
		h.tasks = map[string]bool{}
		h.resetAt = st.Index()
		h.isUndone = false
		h.ages = nil
		h.protected = ""
	}
	switch plan := change.GetRecover(); {
	case change.GetCreate() != nil:
		p.histories[id] = &volumeHistory{tasks: map[string]bool{}, newest: p.stored[string(change.GetCreate().Content.GetManifestSha256())]}
		p.recordVersions(id)
	case change.GetRemove():
		reset(nil)
		h.abandoned = nil
	case change.GetRemoveVersion() != 0:
		h.abandoned = slices.DeleteFunc(h.abandoned, func(files writes) bool { return !p.isPullable(id, files) })
		if !p.isListed(id, h.protected) {
			h.protected = ""
		}
	case plan.GetDiscardsChanges():
		p.c.Logf("volume-fallback %s to version %d", v.Definition.Name, plan.Version)
		reset(p.stored[string(state.VolumeVersion(st, v, plan.Version).GetManifestSha256())])
		h.abandoned = slices.DeleteFunc(h.abandoned, h.newest.includes)
	case plan == nil:
	case !h.isUndone && p.c.haveNodesReported() && p.exists(id, h.newest):
		p.c.Logf("volume-confirmed %s", v.Definition.Name)
	default: // the user has not waited for a node that may have newer files
		p.c.Logf("volume-confirmed-early %s", v.Definition.Name)
		reset(nil)
		h.tasks[v.Writer.GetTaskId()] = true
	}
}

// haveNodesReported reports whether every node has had the time to report its files since the last restore.
func (c *cluster) haveNodesReported() bool {
	return !slices.ContainsFunc(c.nodes, func(n *node) bool { return !n.destroyed && c.Now() < n.disconnectedAt+volumeReportTime })
}

func (p *volumePromises) recordRestore(backup *state.State) {
	for _, h := range p.histories {
		h.isUndone = h.isUndone || h.resetAt > backup.Index()
		h.abandoned = nil
		if h.isUndone {
			h.ages = nil
			h.protected = ""
		}
	}
}

// exists reports whether a host still has some files.
func (p *volumePromises) exists(volumeID string, files writes) bool {
	return slices.ContainsFunc(p.c.nodes, func(n *node) bool { return n.hasVolumeFiles(volumeID, files) })
}

func (n *node) hasVolumeFiles(volumeID string, files writes) bool {
	hasFiles := func(d *volumeDir) bool { return d.volumeID() == volumeID && d.files.includes(files) }
	return !n.destroyed && (len(files) == 0 || n.store.hasRef(files.label().digest()) || slices.ContainsFunc(n.volumes.dirs, hasFiles))
}

func (p *volumePromises) isPullable(volumeID string, files writes) bool {
	return slices.ContainsFunc(p.versions(volumeID), func(v *pb.ArtifactVersion) bool {
		return p.stored[string(v.ManifestSha256)].includes(files)
	})
}

// checkStart checks the directories of a program that starts.
func (p *volumePromises) checkStart(t *task) {
	c := p.c
	for _, d := range t.volumeDirs {
		name := d.record.Definition.Name
		h := p.histories[d.volumeID()]
		for _, other := range p.writers(d.volumeID()) {
			if h.tasks[t.id()] && h.tasks[other.id()] || slices.Contains(other.volumeDirs, d) {
				c.Failf("%s starts while %s still writes to volume %s", t.id(), other.id(), name)
			}
		}
		if h.tasks[t.id()] && !d.files.includes(h.newest) {
			c.Failf("%s finds the files %s in volume %s, want %s", t.id(), d.files.label(), name, h.newest.label())
		}
		c.Logf("volume-opened %s by %s on %s with lease %d and %s", name, t.id(), t.n.id, d.record.Lease, d.files.label())
	}
}

func (p *volumePromises) writers(volumeID string) (tasks []*task) {
	isMounted := func(d *volumeDir) bool { return d.volumeID() == volumeID }
	for _, n := range p.c.nodes {
		for _, t := range n.tasks {
			if t.hasProgram() && slices.ContainsFunc(t.volumeDirs, isMounted) {
				tasks = append(tasks, t)
			}
		}
	}
	return tasks
}

func (t *task) hasProgram() bool {
	return t.Phase == reconcile.Running || t.Phase == reconcile.Stopping
}

// writeVolumes changes most directories of a task. A program calls it at its start, while it runs and at its end.
func (t *task) writeVolumes() {
	c := t.n.c
	for _, d := range t.volumeDirs {
		if c.OneIn(3) {
			continue
		}
		if d.record.IsStored || !slices.Contains(t.n.volumes.dirs, d) {
			c.Failf("%s has stored or deleted a directory that %s still uses", t.n.id, t.id())
		}
		d.files = append(slices.Clip(d.files), fmt.Sprintf("%s/%s", d.record.Definition.Name, t.id()))
		if h := c.volumes.histories[d.volumeID()]; h.tasks[t.id()] {
			h.addState(d.files)
		}
	}
}

// checkDeletion allows a node to delete only files that the servers have recorded or a user has removed.
func (p *volumePromises) checkDeletion(n *node, d *volumeDir) {
	h := p.histories[d.volumeID()]
	if p.c.State().Volume(d.volumeID()) == nil {
		return
	}
	if len(d.files) > 0 && !p.recorded[string(d.files.label().digest())] {
		p.c.Failf("%s deletes the files %s, which were never a version of their volume", n.id, d.files.label())
	}
	if !h.tasks[d.record.TaskID] && !h.newest.includes(d.files) && p.isSideVersion(d) {
		p.c.Logf("volume-returned %s from %s", d.files.label(), n.id)
		h.abandoned = append(h.abandoned, d.files)
	}
}

func (p *volumePromises) isSideVersion(d *volumeDir) bool {
	v := p.c.State().Volume(d.volumeID())
	return slices.ContainsFunc(p.versions(v.Definition.Id), func(version *pb.ArtifactVersion) bool {
		return version.Volume.SetAside && bytes.Equal(version.ManifestSha256, d.files.label().digest())
	})
}

// checkRemoval fails if only n has the newest files of a volume. A restore makes the servers forget files.
func (p *volumePromises) checkRemoval(st *state.State, n *node) {
	for _, d := range n.volumes.dirs {
		h := p.histories[d.volumeID()]
		v := st.Volume(d.volumeID())
		if v == nil || !state.IsVolumeConfirmed(st, v) || p.recorded[string(h.newest.label().digest())] {
			continue
		}
		if len(h.newest) > 0 && d.files.includes(h.newest) {
			p.c.Failf("the planned removal of %s loses the unstored files %s", n.id, d.files.label())
		}
	}
}

// findUnfinishedWork returns what must still happen to a volume, or "".
func (p *volumePromises) findUnfinishedWork() string {
	st := p.c.State()
	for v := range st.VolumesAfter("") {
		status := state.StatusOfVolume(st, v)
		if status != pb.VolumeStatus_VOLUME_STATUS_IDLE && status != pb.VolumeStatus_VOLUME_STATUS_IN_USE {
			return state.ExplainVolume(st, v).Reason
		}
	}
	return ""
}

func (p *volumePromises) checkRest() {
	c := p.c
	st := c.State()
	for _, id := range slices.Sorted(maps.Keys(p.histories)) {
		h := p.histories[id]
		v := st.Volume(id)
		if v == nil {
			continue
		}
		name := v.Definition.Name
		digest := state.VolumeVersion(st, v, v.Version).GetManifestSha256()
		if v.Writer == nil && !p.stored[string(digest)].includes(h.newest) {
			c.Failf("volume %s has the files %s at rest, want %s", name, p.stored[string(digest)].label(), h.newest.label())
		}
		isInUseOnly := v.Writer != nil && c.promises.lost[string(digest)] // the writer's node has the files
		if copies := c.countCopies(digest); v.Version != 0 && copies < state.DefaultReplicaCount && !isInUseOnly {
			c.Failf("the current version of volume %s has %d copies at rest", name, copies)
		}
		if v.PreviousVersion != 0 && !isInUseOnly && !state.VolumeVersion(st, v, v.Version).GetVolume().GetUnclean() && v.Version != 0 {
			c.Failf("the current version of volume %s does not protect it at rest", name)
		}
		for _, files := range h.abandoned {
			hasCopy := c.countCopies(files.label().digest()) > 0 || c.promises.lost[string(files.label().digest())]
			if !p.isPullable(id, files) || !hasCopy {
				c.Failf("the files %s of a returned node can no longer be pulled", files.label())
			}
		}
	}
	for _, n := range c.nodes {
		for _, d := range n.volumes.dirs {
			if v := st.Volume(d.volumeID()); !n.destroyed && (v.GetNodeId() != n.id || d.isSetAside) {
				c.Failf("%s still has an unused directory with the files %s at rest", n.id, d.files.label())
			}
		}
	}
}

// checkVolumesStayOnTheirNodes runs a small job on each idle volume of a cluster at rest.
func (c *cluster) checkVolumesStayOnTheirNodes() {
	for v := range c.State().VolumesAfter("") {
		node := c.State().Node(v.NodeId)
		if v.Writer != nil || node == nil || node.PoolHost != "" || !state.IsNodeInService(node) {
			continue
		}
		id := c.users.submit("ada", volumeJob, "resources: {cpu: 10m, memory: 1Mi}, priority: urgent, volumes: ["+v.Definition.Name+"]")
		deadline := c.Now() + 20*time.Second
		for c.State().Job(id).GetEpoch() == 0 && c.Now() < deadline {
			c.tick()
		}
		if got := c.State().Volume(v.Definition.Id).NodeId; got != v.NodeId {
			c.Failf("job %s runs on %s, although %s has the directory of volume %s", id, got, v.NodeId, v.Definition.Name)
		}
	}
}

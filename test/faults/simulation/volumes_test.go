//go:build !race

package simulation

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
)

// This file manages volumes, and mounts them in jobs and in a service.

const (
	volumeJob     = "writer"
	volumeService = "db"
	// volumeLimit is more than the tasks of a seed can write.
	volumeLimit   = 1 << 30
	maxVolumeJobs = 4
)

var volumeNames = []string{"a", "b", "c"}

// volumeEventKinds returns no events in half of the seeds, so that volumes do not hide other states.
func (u *users) volumeEventKinds() (kinds []EventKind) {
	if Setting(u.c.World, "volumes", false, true) {
		return nil
	}
	add := func(name string, every, until time.Duration, do func()) {
		kinds = append(kinds, EventKind{Name: name, Every: every, Until: until, Do: func() {
			if u.canWork() {
				do()
			}
		}})
	}
	add("volume-job", 20*time.Second, usersUntil, u.submitVolumeJob)
	add("volume-burst", 90*time.Second, usersUntil, func() {
		for range maxVolumeJobs {
			u.submitVolumeJob()
		}
	})
	add("volume-service", time.Minute, usersUntil, u.deployVolumeService)
	add("interrupt-writer", 40*time.Second, usersUntil, u.interruptWriter)
	add("change-volume", 40*time.Second, usersUntil, u.changeVolume)
	add("recover-volumes", 20*time.Second, usersUntil, u.recoverUnavailableVolumes)
	add("isolate-writer", 90*time.Second, faultsUntil, u.c.isolateWriter)
	add("restore-volumes", 3*time.Minute, faultsUntil, func() { u.c.injectOn(faultKind{"restore-backup", restoreBackup}, u.c.nodes[0]) })
	add("cut-power", time.Minute, faultsUntil, u.c.cutPowerOfWriter)
	add("damage-volume", 40*time.Second, faultsUntil, u.c.damageSomeVolume)
	add("save-volume", 30*time.Second, usersUntil, u.saveVolume)
	add("fill-disk", time.Minute, faultsUntil, func() {
		Pick(u.c.World, u.c.nodes...).volumes.diskFullUntil = min(u.c.Now()+time.Minute, faultsUntil)
	})
	return kinds
}

// isolateWriter partitions a node that has the lease of a volume.
func (c *cluster) isolateWriter() {
	for v := range c.State().VolumesAfter("") {
		if v.Writer != nil && c.OneIn(2) {
			c.injectOn(faultKind{"partition-node", partitionNode}, c.nodeByID(v.NodeId))
			return
		}
	}
}

func hasVolumes(j *pb.Job) bool { return len(state.VolumeMounts(j.Spec)) > 0 }

func (u *users) commitVolumeChange(change *pb.ChangeVolume) {
	change.User = "ada"
	result := u.c.Commit(&pb.Command{Op: &pb.Command_ChangeVolume{ChangeVolume: change}})
	if result.Fault.GetKind() == pb.ErrorKind_ERROR_KIND_INVALID {
		u.c.Failf("the servers rejected a valid change of a volume: %s", result.Fault.Message)
	}
}

// ensureVolume creates a volume unless it exists. Some volumes start with uploaded files.
func (u *users) ensureVolume(name string) {
	c := u.c
	if c.State().FindVolume(name, "team", "ada") != nil {
		return
	}
	create := &pb.NewVolume{Definition: &pb.VolumeDefinition{Name: name, Queue: "team", Personal: c.OneIn(4), LimitBytes: volumeLimit}}
	if n := Pick(c.World, c.nodes...); c.OneIn(3) && c.IsConnected(n.id) {
		digest := c.volumes.addToStore(n, writes{fmt.Sprint(name, "/upload-", c.State().Index())})
		create.Content = &pb.ArtifactVersion{ManifestSha256: digest, ContentName: taskconventions.VolumeContentName, SizeBytes: 1, Files: 1}
		create.Content.NodeIds = []string{n.id}
	}
	u.commitVolumeChange(&pb.ChangeVolume{Change: &pb.ChangeVolume_Create{Create: create}})
}

func (u *users) volumesField(names ...string) string {
	for _, name := range names {
		u.ensureVolume(name)
	}
	return "volumes: [" + strings.Join(names, ", ") + "]"
}

func (u *users) submitVolumeJob() {
	w := u.c.World
	if len(u.unfinishedJobs(hasVolumes)) >= maxVolumeJobs {
		return
	}
	volumes := u.volumesField(Pick(w, []string{"a"}, []string{"a"}, []string{"b"}, []string{"a", "b"}, []string{"b", "a"})...)
	u.submit("ada", volumeJob, Pick(w,
		volumes,
		volumes+", where: rack = "+Pick(w, "r0", "r1", "missing"),
		volumes+", priority: low, min_run: 1s, resources: {gpus: 2}, checkpoint: {path: out}",
		volumes+", priority: high, resources: {gpus: 2}",
		volumes+", array: 3, resources: {gpus: 1}",
		volumes+`, cron: {schedule: "* * * * *", overlap: replace}`,
		"resources: {gpus: 1}, checkpoint: {path: out, each: {command: x, "+commonFields+", "+volumes+"}}"+Pick(w, "", ", "+volumes)))
}

func (u *users) deployVolumeService() {
	w := u.c.World
	volumes := u.volumesField(Pick(w, "c", "c", "c", "b"))
	u.submit("ada", volumeService, fmt.Sprintf("name: %s, env: {V: v%d}, resources: {cpu: 100m}, service: {replicas: 1}, %s",
		volumeService, w.Rand.Int(), volumes))
}

// interruptWriter sends a command that the state machine may reject.
func (u *users) interruptWriter() {
	if jobs := u.unfinishedJobs(func(j *pb.Job) bool { return hasVolumes(j) && j.Parent == "" }); len(jobs) > 0 {
		format := Pick(u.c.World, `change_job {job_id: %q, change {requeue: true}}`, `stop_job {job_id: %q}`,
			`scale_service {job_id: %q, replicas_min: 2, replicas_max: 2}`)
		u.c.commitText(format, Pick(u.c.World, jobs...).Id)
	}
}

// changeVolume sends a request that the state machine may reject.
func (u *users) changeVolume() {
	c := u.c
	v := c.State().FindVolume(Pick(c.World, volumeNames...), "team", "ada")
	if v == nil {
		return
	}
	change := &pb.ChangeVolume{VolumeId: v.Definition.Id, Change: &pb.ChangeVolume_Remove{Remove: true}}
	versions := c.volumes.versions(v.Definition.Id)
	switch choice := c.Rand.IntN(4); {
	case choice == 0:
		change.Change = &pb.ChangeVolume_LimitBytes{LimitBytes: 1 << 20}
	case choice == 1 && len(versions) > 0:
		change.Change = &pb.ChangeVolume_RemoveVersion{RemoveVersion: Pick(c.World, versions...).Version}
	case choice == 2 && len(versions) > 0:
		u.recoverVolume(v, Pick(c.World, versions...).Version)
		return
	}
	u.commitVolumeChange(change)
}

// saveVolume requests a version, and makes the later ones frequent.
func (u *users) saveVolume() {
	if v := u.c.State().FindVolume(Pick(u.c.World, volumeNames...), "team", "ada"); v != nil {
		save := &pb.VolumeSave{IntervalMs: Pick[int64](u.c.World, 0, 2000)}
		u.commitVolumeChange(&pb.ChangeVolume{VolumeId: v.Definition.Id, Change: &pb.ChangeVolume_Save{Save: save}})
	}
}

func (u *users) recoverVolume(v *pb.Volume, version uint64) {
	if plan, f := state.PlanVolumeRecovery(u.c.State(), v, version); f == nil {
		u.commitVolumeChange(&pb.ChangeVolume{VolumeId: v.Definition.Id, Change: &pb.ChangeVolume_Recover{Recover: plan}})
	}
}

// recoverUnavailableVolumes acts for a user who does not wait for any node.
func (u *users) recoverUnavailableVolumes() {
	for v := range u.c.State().VolumesAfter("") {
		u.recoverVolume(v, 0)
	}
}

// tendVolumes does what the explanation of a blocked volume or job tells a patient user to do.
func (u *users) tendVolumes() {
	c := u.c
	st := c.State()
	for v := range st.VolumesAfter("") {
		switch state.StatusOfVolume(st, v) {
		case pb.VolumeStatus_VOLUME_STATUS_FULL:
			c.Logf("volume-full %s", v.Definition.Name)
			u.commitVolumeChange(&pb.ChangeVolume{VolumeId: v.Definition.Id, Change: &pb.ChangeVolume_LimitBytes{LimitBytes: volumeLimit}})
		case pb.VolumeStatus_VOLUME_STATUS_UNCONFIRMED:
			if c.haveNodesReported() {
				u.recoverVolume(v, 0)
			}
		case pb.VolumeStatus_VOLUME_STATUS_UNREACHABLE, pb.VolumeStatus_VOLUME_STATUS_UNSTORED:
			if c.hasLostFiles(v) {
				u.recoverVolume(v, 0)
			}
		}
	}
	if c.Now() > usersUntil {
		u.stopHopelessVolumeJobs()
	}
}

// stopHopelessVolumeJobs stops the jobs that can never start. A job without nodes stays until no other job
// is pending, because it must not keep an idle volume from those jobs.
func (u *users) stopHopelessVolumeJobs() {
	c := u.c
	pending := u.unfinishedJobs(func(j *pb.Job) bool { return hasVolumes(j) && j.State == pb.JobState_JOB_STATE_PENDING })
	allLackRacks := !slices.ContainsFunc(pending, func(j *pb.Job) bool { return !c.lacksRack(j) })
	for _, job := range pending {
		id := job.Id
		if c.State().Job(job.Parent).GetSpec().GetArray() != nil {
			id = job.Parent
		}
		if allLackRacks || c.waitsForService(job) {
			c.commitText(`stop_job {job_id: %q, reason: "the job can never start"}`, id)
		}
	}
}

// hasLostFiles reports whether a fault has destroyed the files for which a volume waits.
func (c *cluster) hasLostFiles(v *pb.Volume) bool {
	if v.Writer == nil {
		return c.countCopies(state.VolumeVersion(c.State(), v, v.Version).GetManifestSha256()) == 0
	}
	n := c.nodeByID(v.NodeId)
	hasLease := func(d *volumeDir) bool { return d.volumeID() == v.Definition.Id && d.record.Lease == v.Lease }
	return n.destroyed || v.Writer.Error != "" && !slices.ContainsFunc(n.volumes.dirs, hasLease)
}

// waitsForService reports whether a job needs a volume that the service keeps.
func (c *cluster) waitsForService(job *pb.Job) bool {
	st := c.State()
	isKept := func(m *pb.VolumeMount) bool { return st.Job(st.Volume(m.Id).Writer.GetJobId()).GetReplica() != nil }
	return job.Spec.Service == nil && job.Replica == nil && slices.ContainsFunc(state.VolumeMounts(job.Spec), isKept)
}

// lacksRack reports whether a job needs a rack that has no permanent node.
func (c *cluster) lacksRack(job *pb.Job) bool {
	rack := job.Spec.Placement.GetWhere().GetMatch().GetValues()
	isInRack := func(n *node) bool { return !n.destroyed && n.poolHost == "" && slices.Contains(rack, n.rack) }
	return len(rack) > 0 && !slices.ContainsFunc(c.nodes, isInRack)
}

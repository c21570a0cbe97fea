package state

import (
	"iter"
	"slices"
	"strings"

	"llmos/fsm/btree"
	"llmos/fsm/stateversion"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
)

// This file stores volumes, and indexes them by name, node and job.

// Volume returns the volume with the given ID, or nil.
func (s *State) Volume(id string) *pb.Volume { return lookupRecord(s.volumes, []byte(id)) }

// Volume returns the volume with the given ID, or nil.
func (t *Txn) Volume(id string) *pb.Volume { return t.volumes.record([]byte(id)) }

// VolumesAfter iterates in ID order over the volumes whose ID follows after.
func (s *State) VolumesAfter(after string) iter.Seq[*pb.Volume] {
	return func(yield func(*pb.Volume) bool) {
		for _, r := range s.volumes.Root().AscendFrom(nulTerminatedKey(after)) {
			if !yield(r.rec) {
				return
			}
		}
	}
}

// Volumes iterates over all volumes. The transaction must not be written to during the iteration.
func (t *Txn) Volumes() iter.Seq[*pb.Volume] { return t.volumes.recordsWithPrefix(nil) }

// VolumeVersions iterates over the stored versions of v, in the order of their numbers.
func (s *State) VolumeVersions(v *pb.Volume) iter.Seq[*pb.ArtifactVersion] {
	return s.ArtifactVersions(taskconventions.VolumeArtifact(v.Definition.Id))
}

// VolumeVersions is like State.VolumeVersions.
func (t *Txn) VolumeVersions(v *pb.Volume) iter.Seq[*pb.ArtifactVersion] {
	return slices.Values(t.ArtifactVersions(taskconventions.VolumeArtifact(v.Definition.Id)))
}

// VolumeCount returns the number of volumes.
func (t *Txn) VolumeCount() int { return t.volumes.Len() }

// NodeVolumes iterates over the volumes whose latest lease a node has.
func (s *State) NodeVolumes(nodeID string) iter.Seq[*pb.Volume] {
	return valuesWithPrefix(s.nodeVolumes.Root(), nulTerminatedKey(nodeID))
}

// NodeVolumes returns the volumes whose latest lease a node has.
func (t *Txn) NodeVolumes(nodeID string) []*pb.Volume {
	return t.nodeVolumes.ValuesWithPrefix(nulTerminatedKey(nodeID), -1)
}

// SameVolumes reports whether s and other share the volume table, compared by pointer.
func (s *State) SameVolumes(other *State) bool { return s.volumes == other.volumes }

// NodesWithChangedVolumes iterates over the nodes for which NodeVolumes differs from that of old. A
// node can appear more than once.
func (s *State) NodesWithChangedVolumes(old *State) iter.Seq[string] {
	return func(yield func(string) bool) {
		for change := range btree.Diff(old.nodeVolumes, s.nodeVolumes) {
			v := change.New
			if v == nil {
				v = change.Old
			}
			if !yield(v.NodeId) {
				return
			}
		}
	}
}

func volumeNameKey(d *pb.VolumeDefinition) []byte {
	if d.GetPersonal() {
		return nulTerminatedKey(d.GetName(), d.GetQueue(), d.GetOwner())
	}
	return nulTerminatedKey(d.GetName(), d.GetQueue())
}

// VolumeWithName returns the volume that already has the name that d defines, or nil.
func (t *Txn) VolumeWithName(d *pb.VolumeDefinition) *pb.Volume {
	id, _ := t.volumeNames.Get(volumeNameKey(d))
	return t.Volume(id)
}

// FindVolume returns the volume that a name means for a user's jobs in a queue, or nil. The nearest
// queue wins. Within a queue, the user's personal volume wins.
func (s *State) FindVolume(name, queue, user string) *pb.Volume {
	return s.Volume(findVolumeID(s.volumeNames.Get, name, queue, user))
}

// FindVolume is like State.FindVolume.
func (t *Txn) FindVolume(name, queue, user string) *pb.Volume {
	return t.Volume(findVolumeID(t.volumeNames.Get, name, queue, user))
}

func findVolumeID(get func([]byte) (string, bool), name, queue, user string) string {
	for queue != "" {
		if id, found := get(nulTerminatedKey(name, queue, user)); found {
			return id
		}
		if id, found := get(nulTerminatedKey(name, queue)); found {
			return id
		}
		queue = queue[:max(strings.LastIndex(queue, QueueSeparator), 0)]
	}
	return ""
}

// PutVolume creates or updates a volume. The volume's name, queue and owner must not change.
func (t *Txn) PutVolume(v *pb.Volume) {
	id := v.Definition.Id
	if old := t.Volume(id); old != nil && old.NodeId != v.NodeId {
		t.nodeVolumes.Remove(nulTerminatedKey(old.NodeId, id))
	}
	t.indexVolume(v)
	t.volumes.putRecord([]byte(id), v)
}

func (t *Txn) indexVolume(v *pb.Volume) {
	id := v.GetDefinition().GetId()
	t.volumeNames.Put(volumeNameKey(v.Definition), id)
	if v.NodeId != "" {
		t.nodeVolumes.Put(nulTerminatedKey(v.NodeId, id), v)
	}
}

// DeleteVolume deletes the record of a volume.
func (t *Txn) DeleteVolume(v *pb.Volume) {
	id := v.Definition.Id
	t.volumeNames.Remove(volumeNameKey(v.Definition))
	t.nodeVolumes.Remove(nulTerminatedKey(v.NodeId, id))
	t.volumes.removeRecord([]byte(id))
}

// MarkVolumeRemoved keeps the cluster from adopting the volume with the given ID again.
func (t *Txn) MarkVolumeRemoved(id string) {
	t.removedVolumes.putRecord([]byte(id), &pb.RemovedVolume{Id: id})
}

// IsVolumeRemoved reports whether MarkVolumeRemoved was called with id.
func (t *Txn) IsVolumeRemoved(id string) bool { return t.removedVolumes.record([]byte(id)) != nil }

func (r *Restorer) addVolume(v *pb.Volume) error {
	if err := loadRecord(r, &r.txn.volumes, []byte(v.GetDefinition().GetId()), v); err != nil {
		return err
	}
	r.txn.indexVolume(v)
	return nil
}

// VolumeMounts returns the volumes that a job mounts. Such a job has only one role.
func VolumeMounts(spec *pb.JobSpec) []*pb.VolumeMount {
	if len(spec.GetRoles()) == 0 {
		return nil
	}
	return spec.Roles[0].GetVolumes()
}

// HasHomeVolume reports whether a volume is the home directory of a job, and keeps all its files.
func HasHomeVolume(spec *pb.JobSpec) bool {
	mounts := VolumeMounts(spec)
	return len(mounts) > 0 && mounts[0].Project != ""
}

// FirstJobWithVolume returns the ID of an unfinished job that mounts a volume or will mount it, or "".
func (t *Txn) FirstJobWithVolume(volumeID string) string {
	for id := range valuesWithPrefix(t.volumeJobs.Root(), nulTerminatedKey(volumeID)) {
		return id
	}
	return ""
}

// indexVolumeMounts updates volumeJobs. A service also refers to the volumes of its rollback target.
func (t *Txn) indexVolumeMounts(old, j *pb.Job) {
	is := !IsJobFinished(j.State)
	was := old != nil && !IsJobFinished(old.State)
	if is && was && old.Spec == j.Spec && old.Serving.GetPrevious() == j.Serving.GetPrevious() {
		return
	}
	if was {
		for _, m := range referencedVolumes(old) {
			t.volumeJobs.Remove(nulTerminatedKey(m.Id, j.Id))
		}
	}
	if is {
		for _, m := range referencedVolumes(j) {
			t.volumeJobs.Put(nulTerminatedKey(m.Id, j.Id), j.Id)
		}
	}
}

func referencedVolumes(j *pb.Job) []*pb.VolumeMount {
	return slices.Concat(VolumeMounts(j.Spec), VolumeMounts(j.Serving.GetPrevious()), VolumeMounts(j.Spec.GetEachCheckpoint()))
}

func checkVolumes(c *invariantChecker) {
	for v := range c.s.VolumesAfter("") {
		d := v.Definition
		if c.s.Queue(d.Queue) == nil || v.Writer != nil && v.NodeId == "" {
			c.fail("volume %s has no queue, or has a writer without a node", d.Name)
		}
		if lookupRecord(c.s.removedVolumes, []byte(d.Id)) != nil {
			c.fail("volume %s has returned after its removal", d.Name)
		}
		for _, number := range []uint64{v.Version, v.PreviousVersion} {
			if number != 0 && c.s.ArtifactVersion(taskconventions.VolumeArtifact(d.Id), number) == nil {
				c.fail("volume %s is missing its version %d", d.Name, number)
			}
		}
	}
	checkVolumeStates(c)
	for j := range c.s.UnfinishedJobs() {
		task := c.s.Task(TaskID(j.Id, j.Epoch, 0))
		for _, m := range VolumeMounts(j.Spec) {
			v := c.s.Volume(m.Id)
			switch {
			case v == nil:
				c.fail("job %s mounts the volume %s, which does not exist", j.Id, m.Name)
			case !IsTaskLive(task.GetState()) || task.Desired != pb.TaskDesired_TASK_DESIRED_RUN:
			case v.Writer.GetTaskId() != task.Id || v.NodeId != task.NodeId:
				c.fail("task %s mounts the volume %s, whose writer is %q", task.Id, m.Name, v.Writer.GetTaskId())
			}
		}
	}
}

func checkVolumeStates(c *invariantChecker) {
	if !c.s.Supports(stateversion.VolumeHistory) {
		return
	}
	for v := range c.s.VolumesAfter("") {
		for version := range c.s.ArtifactVersions(taskconventions.VolumeArtifact(v.Definition.Id)) {
			if version.Volume == nil || version.Version == v.Version && version.Volume.SetAside {
				c.fail("version %d of volume %s has no state, or is current and set aside", version.Version, v.Definition.Name)
			}
		}
	}
}

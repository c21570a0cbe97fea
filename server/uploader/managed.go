package uploader

import (
	"slices"

	"llmos/fsm/state"
	"llmos/fsm/stateversion"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/stored"
	"llmos/proto/subjobs"
	"llmos/proto/taskconventions"
)

// This file selects the volumes and the temporary inputs that get a managed copy.

// series identifies the managed copies of one artifact in one store. They share objects, so a series has
// one upload or sweep at a time. A series without an artifact stands for the whole store.
type series struct{ location, artifact string }

func (s series) key() string { return s.artifact + " in " + s.location }

// managedCopy identifies a version in a series. A deleted artifact can return with the same numbers.
type managedCopy struct {
	series
	version   uint64
	createdMS int64
}

func managedCopyOf(v *pb.ArtifactVersion) managedCopy {
	return managedCopy{series{v.Store.Location, v.Artifact}, v.Version, v.CreatedMs}
}

func (p *planner) addManagedCopies() {
	if !p.st.Supports(stateversion.ManagedCopies) || len(p.stores()) == 0 {
		return
	}
	for v := range p.st.VolumesAfter("") {
		p.addVolume(v)
	}
	for v := range p.st.InputVersionsInUse() {
		p.addTemporaryInput(v)
	}
}

// stores returns the queues of each store.
func (p *planner) stores() map[string][]string {
	queues := map[string][]string{}
	for q := range p.st.Queues() {
		if location := p.queueStore(q.Name); location != "" {
			queues[location] = append(queues[location], q.Name)
		}
	}
	return queues
}

// addVolume adds the newest clean version of v that is reachable, or after that the current unclean version.
func (p *planner) addVolume(v *pb.Volume) {
	queue := v.Definition.Queue
	location := p.queueStore(queue)
	if location == "" || !state.IsVolumeConfirmed(p.st, v) {
		return
	}
	for _, version := range state.VolumeLine(v, p.st.VolumeVersions(v)) {
		if !version.Volume.Unclean && (isStoredIn(version, location) || p.addManaged(version, queue)) {
			break
		}
	}
	if current := state.VolumeVersion(p.st, v, v.Version); current.GetVolume().GetUnclean() && !isStoredIn(current, location) {
		p.addManaged(current, queue)
	}
}

// addTemporaryInput adds v if an unfinished job cannot start without v. An import can be downloaded again.
func (p *planner) addTemporaryInput(v *pb.ArtifactVersion) {
	if v.KeepMs == 0 || state.PurposeOf(p.st, v.Artifact).Kind == stored.Import {
		return
	}
	for id := range p.st.JobsUsingArtifact(v.Artifact, v.Version) {
		spec := p.st.Job(id).GetSpec()
		queue := state.JobQueue(spec)
		if location := p.queueStore(queue); location != "" && !isStoredIn(v, location) && requiresInput(spec, v) {
			p.addManaged(v, queue)
		}
		return // a temporary version belongs to one queue, so the first job stands for all
	}
}

func requiresInput(spec *pb.JobSpec, v *pb.ArtifactVersion) bool {
	isRequired := func(in *pb.InputSpec) bool {
		isVersion := in.Artifact.GetName() == v.Artifact && in.Artifact.GetVersion() == v.Version
		return isVersion && in.Path != taskconventions.WheelsDir && !state.IsArrayInput(in)
	}
	return slices.ContainsFunc(subjobs.Roles(spec), func(r *pb.RoleSpec) bool { return slices.ContainsFunc(r.Inputs, isRequired) })
}

func isStoredIn(v *pb.ArtifactVersion, location string) bool {
	return state.HasManagedCopy(v) && v.Store.Location == location
}

// addManaged adds the upload of v to the store of a queue, and returns true if a ready node has v.
func (p *planner) addManaged(v *pb.ArtifactVersion, queue string) bool {
	location := p.queueStore(queue)
	return len(v.NodeIds) > 0 && p.add(upload{
		key:       series{location, v.Artifact}.key(),
		version:   p.st.ManagedCopy(v, location, queue),
		holders:   [][]*pb.Node{p.readyNodes(v.NodeIds, nil)},
		lastError: v.Store.GetError(),
	})
}

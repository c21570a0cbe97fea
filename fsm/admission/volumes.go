package admission

import (
	"fmt"
	"slices"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
)

// checkVolumes requires that a job with volumes has one task at a time, and may use its volumes.
func (c *check) checkVolumes() *pb.Fault {
	if !HasVolumes(c.Spec) && len(c.rollbackMounts()) == 0 {
		return nil
	}
	if c.Origin == OwnedService {
		return c.reject(pb.ErrorKind_ERROR_KIND_INVALID, "volumes", "deploy the service separately",
			"a service that a job owns cannot mount a volume")
	}
	if f := CheckVolumeMounts(c.Spec); f != nil {
		return f
	}
	// A rollback mounts the volumes of the previous revision.
	for _, m := range slices.Concat(state.VolumeMounts(c.Spec), c.rollbackMounts()) {
		v := c.State.Volume(m.Id)
		if c.Stage == DryRun { // the names are not resolved yet
			v = c.State.FindVolume(m.Name, c.queue, c.Owner)
		}
		if v == nil {
			return UnknownVolumeError(m.Name, c.queue)
		}
		d := v.Definition
		isOwnCode := d.Owner == c.Owner && !c.personal.otherAuthor && !c.Limit.GetOtherAuthor()
		switch {
		case !state.IsQueueWithin(c.queue, d.Queue):
			return c.reject(pb.ErrorKind_ERROR_KIND_DENIED, "volumes", "use that queue or one of its child queues",
				"volume %s belongs to queue %s", d.Name, d.Queue)
		case d.Personal && !isOwnCode:
			return c.reject(pb.ErrorKind_ERROR_KIND_DENIED, "volumes", "ask the volume's owner to submit the job",
				"volume %s is personal, so only a job that its owner wrote and owns can mount it", d.Name)
		}
	}
	return nil
}

func (c *check) rollbackMounts() []*pb.VolumeMount {
	if c.Origin != Move && c.Origin != Transfer {
		return nil
	}
	return state.VolumeMounts(c.Source.GetServing().GetPrevious())
}

// HasVolumes reports whether a role of spec mounts a volume.
func HasVolumes(spec *pb.JobSpec) bool {
	return slices.ContainsFunc(spec.GetRoles(), func(r *pb.RoleSpec) bool { return len(r.GetVolumes()) > 0 })
}

// CheckVolumeMounts validates the volumes in a spec. It does not check that the volumes exist.
func CheckVolumeMounts(spec *pb.JobSpec) *pb.Fault {
	if !HasVolumes(spec) {
		return nil
	}
	invalid := func(hint, format string, args ...any) *pb.Fault {
		return &pb.Fault{Kind: pb.ErrorKind_ERROR_KIND_INVALID, Field: "volumes", Hint: hint, Message: fmt.Sprintf(format, args...)}
	}
	role := spec.Roles[0]
	switch {
	case len(spec.Roles) > 1 || role.Count > 1:
		return invalid("use one task, or pass the files as an input",
			"a job with a volume must have one task, because a volume has one writer")
	case spec.Service.GetReplicasMax() > 1:
		return invalid("use one replica", "a service with a volume can have only one replica, because a volume has one writer")
	case spec.Service.GetRollout().GetCanary() > 0:
		return invalid("remove rollout.canary", "a service with a volume cannot run a canary, because a volume has one writer")
	case spec.Spares > 0 || spec.OnFailure == pb.OnFailure_ON_FAILURE_REPLACE:
		return invalid("remove spares and on_failure", "a job with a volume cannot keep processes for its next attempt")
	case len(role.Volumes) > taskconventions.MaxVolumeMounts:
		return invalid("use fewer volumes", "the job has %d volumes; the limit is %d", len(role.Volumes), taskconventions.MaxVolumeMounts)
	}
	for i, m := range role.Volumes {
		switch {
		case !taskconventions.IsValidVolumeName(m.GetName()):
			return invalid(taskconventions.VolumeNameHint, "invalid volume name %.80q", m.GetName())
		case slices.ContainsFunc(role.Volumes[:i], func(other *pb.VolumeMount) bool { return other.Name == m.Name }):
			return invalid("list each volume once", "duplicate volume %s", m.Name)
		case m.Project == "":
		case i > 0 || role.Workdir != "" || spec.Checkpoint != nil || len(role.Outputs) > 0:
			return invalid("list the volume first, and remove workdir, checkpoint and outputs",
				"volume %s is the home directory, so it determines the working directory and keeps the job's files", m.Name)
		case !taskconventions.IsValidProjectDir(m.Project):
			return invalid("use a name without slashes", "invalid project directory %.80q", m.Project)
		}
	}
	return nil
}

// UnknownVolumeError returns the error for a job in queue that mounts a volume that does not exist.
func UnknownVolumeError(name, queue string) *pb.Fault {
	hint := fmt.Sprintf("to create the volume, run: llmos volume create %s --queue %s", name, queue)
	if !taskconventions.IsValidVolumeName(name) {
		hint = taskconventions.VolumeNameHint
	}
	f := state.NewFault(pb.ErrorKind_ERROR_KIND_NOT_FOUND, hint, "queue %s has no volume %.80q", queue, name)
	f.Field = "volumes"
	return f
}

package serving

import (
	"fmt"
	"slices"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

// This file replaces the replica of a service with a volume. A volume has one writer, so the old replica
// must stop before its successor can start.

// sharesVolume reports whether replicas with the two specs cannot run at the same time.
func sharesVolume(a, b *pb.JobSpec) bool {
	return slices.ContainsFunc(state.VolumeMounts(a), func(m *pb.VolumeMount) bool {
		return slices.ContainsFunc(state.VolumeMounts(b), func(other *pb.VolumeMount) bool { return other.Id == m.Id })
	})
}

// stopWriterFirst retires the replicas that keep a volume from the next replica. It reports whether the
// rest of the pass must wait for such a replica.
func (p *reconcilePass) stopWriterFirst() (mustWait bool) {
	if len(state.VolumeMounts(p.Job.GetSpec())) == 0 {
		return false
	}
	isWriter := func(r *Replica) bool { return sharesVolume(p.Job.GetSpec(), r.Job.GetSpec()) }
	moving := filterReplicas(p.current, isMoving)
	leaving := slices.Concat(filterReplicas(p.old, isWriter), moving)
	if len(leaving) > 0 {
		p.retireReplicas(leaving, len(leaving))
		switch {
		case len(moving) > 0:
			p.setReasonIfEmpty(moveReason(moving))
		case !p.isRollback(): // users look for the reason of a rollback
			p.setReasonIfEmpty(fmt.Sprintf("stopping the old replica first, because revision %d needs its volume", p.status.GetRevision()))
		}
		return true
	}
	if slices.ContainsFunc(p.retiring, isWriter) {
		return true
	}
	// A replacement for an unreachable replica could only wait for the same node.
	return p.targetCount() > 0 && len(p.old) == 0 && len(p.current) == 1
}

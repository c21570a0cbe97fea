package metrics

import (
	"cmp"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

var (
	volumeAgeDesc = newDesc("volume_stored_age_seconds",
		"Age of a volume's newest clean version that has its copies. An idle volume has no series unless it is unprotected.",
		"volume", "volume_id", "queue")
	volumeUnprotectedDesc = newDesc("volume_unprotected",
		"1 if a volume has changes that lack a second copy, cannot be stored or are on an unreachable node. 0 for other volumes in use.",
		"volume", "volume_id", "queue")
)

// collectVolumes emits the volumes that can lose changes with one node.
func (sc *scrape) collectVolumes(nowMS int64) {
	for v := range sc.st.VolumesAfter("") {
		isUnprotected := hasUnprotectedChanges(sc.st, v)
		if v.Writer == nil && !isUnprotected {
			continue
		}
		d := v.Definition
		_, protectedMS := state.ProtectedVolumeVersion(sc.st, v)
		sc.emitGauge(volumeAgeDesc, float64(max(nowMS-cmp.Or(protectedMS, v.CreatedMs), 0))/1000, d.Name, d.Id, d.Queue)
		sc.emitGauge(volumeUnprotectedDesc, boolValue(isUnprotected), d.Name, d.Id, d.Queue)
	}
}

// hasUnprotectedChanges reports false for a task whose node takes its versions without an error, because an
// unchanged volume gets no new version.
func hasUnprotectedChanges(st *state.State, v *pb.Volume) bool {
	if v.Writer != nil && (v.SaveError != "" || state.StatusOfVolume(st, v) != pb.VolumeStatus_VOLUME_STATUS_IN_USE) {
		return true
	}
	current := state.VolumeVersion(st, v, v.Version)
	return current.GetVolume() != nil && !current.Volume.HadCopies
}

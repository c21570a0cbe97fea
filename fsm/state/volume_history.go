package state

import (
	"cmp"
	"iter"
	"slices"

	"llmos/proto/compat"
	pb "llmos/proto/llmos/v1"
)

// This file decides which versions of a volume stay stored. See agent/volume/DESIGN.md.

const (
	hourMS = 3600 * 1000
	dayMS  = 24 * hourMS

	hourlyHistoryMS = dayMS
	dailyHistoryMS  = 7 * dayMS

	maxRecentVersions   = 10
	maxPendingVersions  = 16 // versions that are newer than the protected version
	maxPreCrashVersions = 8

	// These allowances give a small volume a history although its files are rewritten.
	recentAllowanceBytes  = 4 << 20
	historyAllowanceBytes = 1 << 30
)

// CompareVolumeStates orders two states of a volume by age, the older one first.
func CompareVolumeStates(a, b *pb.VolumeState) int {
	return cmp.Or(cmp.Compare(a.GetLease(), b.GetLease()), cmp.Compare(a.GetSequence(), b.GetSequence()))
}

// VolumeLine returns the versions of v that are not set aside. The current version comes first, and the
// others follow from the newest to the oldest.
func VolumeLine(v *pb.Volume, versions iter.Seq[*pb.ArtifactVersion]) (line []*pb.ArtifactVersion) {
	for version := range versions {
		if version.Volume != nil && !version.Volume.SetAside {
			line = append(line, version)
		}
	}
	rank := func(version *pb.ArtifactVersion) int {
		if version.Version == v.Version {
			return 1
		}
		return 0
	}
	slices.SortFunc(line, func(a, b *pb.ArtifactVersion) int {
		return cmp.Or(rank(b)-rank(a), CompareVolumeStates(b.Volume, a.Volume), cmp.Compare(b.Version, a.Version))
	})
	return line
}

// ProtectedPosition returns the position in line of the newest clean version that has had its copies and
// still has one. It returns len(line) if there is no such version.
func ProtectedPosition(line []*pb.ArtifactVersion) int {
	for i, version := range line {
		if version.Volume.HadCopies && !version.Volume.Unclean && len(version.NodeIds) > 0 {
			return i
		}
	}
	return len(line)
}

// PlanVolumeHistory returns the next state of each version in line, or nil for a version to delete. copies
// is the number of copies that the cluster can give a version.
func PlanVolumeHistory(v *pb.Volume, line []*pb.ArtifactVersion, copies int, nowMS int64) []*pb.VolumeState {
	h := volumeHistory{volume: v, nowMS: nowMS}
	for _, version := range line {
		next := CopyArtifactVersion(version)
		next.Volume = CopyVolumeState(version.Volume)
		next.Volume.HadCopies = next.Volume.HadCopies || len(version.NodeIds) >= copies
		h.line = append(h.line, next)
	}
	h.protected = ProtectedPosition(h.line)
	h.orderCopies(copies)
	return h.prune()
}

// volumeHistory holds mutable copies of the versions in a volume's line.
type volumeHistory struct {
	volume    *pb.Volume
	line      []*pb.ArtifactVersion
	protected int
	nowMS     int64
	copying   map[int]bool // by position
}

// orderCopies selects the versions that get a second copy now. Each node sends one new version at a time, and
// that version stays until its copy is complete. A volume that changes faster than a link can copy it thus
// still gets copies.
func (h *volumeHistory) orderCopies(copies int) {
	h.copying = map[int]bool{}
	smallest := map[string]int64{} // the smallest version that each node is sending
	var waiting []int
	start := func(i int) {
		version := h.line[i]
		h.copying[i] = true
		version.Volume.Deferred = false
		if bytes, isSending := smallest[version.NodeIds[0]]; !isSending || version.Volume.UsedBytes < bytes {
			smallest[version.NodeIds[0]] = version.Volume.UsedBytes
		}
	}
	for i, version := range h.line {
		switch {
		case i >= h.protected || len(version.NodeIds) != 1 || copies == 1:
			version.Volume.Deferred = false
		case version.Volume.Deferred:
			waiting = append(waiting, i)
		default:
			start(i)
		}
	}
	for _, i := range waiting {
		bytes, isSending := smallest[h.line[i].NodeIds[0]]
		// The version that is being sent may fit on no other node.
		isMuchSmaller := h.line[i].Version == h.volume.Version && h.line[i].Volume.UsedBytes < bytes/4*3
		if !isSending || isMuchSmaller {
			start(i)
		}
	}
}

// prune visits the versions from the newest to the oldest, so the bounds on the size favor newer versions.
func (h *volumeHistory) prune() []*pb.VolumeState {
	plan := make([]*pb.VolumeState, len(h.line))
	var newer *pb.VolumeState // the last version that stays
	var newerBytes, largest int64
	hasNewerClean := false
	kept, preCrash := 0, 0
	for i, version := range h.line {
		s := version.Volume
		size := max(largest, s.UsedBytes)
		extraBytes := newerBytes + s.UsedBytes - size
		s.ExpiresMs = 0
		var stays bool
		switch {
		case i == h.protected || !hasNewerClean || h.copying[i] || version.Store != nil:
			stays = true
		case i < h.protected && kept < maxPendingVersions && extraBytes <= h.historyBytes(size):
			stays = true
		default:
			s.ExpiresMs = h.expiry(version, kept, extraBytes, size)
			if s.CrashedMs > 0 && preCrash < maxPreCrashVersions {
				preCrash++
				s.ExpiresMs = max(s.ExpiresMs, s.CrashedMs+dailyHistoryMS)
			}
			stays = s.ExpiresMs > h.nowMS
		}
		if !stays {
			added := min(max(newer.AddedBytes-newer.RewrittenBytes, 0)+s.AddedBytes, newer.UsedBytes)
			added = max(added, newer.AddedBytes)
			newerBytes += added - newer.AddedBytes
			newer.AddedBytes = added
			newer.RewrittenBytes = s.RewrittenBytes
			continue
		}
		plan[i] = s
		newer = s
		newerBytes += s.AddedBytes
		largest = size
		kept++
		hasNewerClean = hasNewerClean || !s.Unclean && len(version.NodeIds) > 0
	}
	return plan
}

// historyBytes returns the space that the history of a volume of the given size may add.
func (h *volumeHistory) historyBytes(size int64) int64 {
	return min(2*size+historyAllowanceBytes, h.volume.Definition.LimitBytes)
}

// expiry returns when a version leaves the history, or 0. position counts the newer versions that stay, and
// extraBytes is the space that they and the version need beyond size.
func (h *volumeHistory) expiry(version *pb.ArtifactVersion, position int, extraBytes, size int64) (expiresMS int64) {
	if len(version.NodeIds) == 0 || extraBytes > h.historyBytes(size) {
		return 0
	}
	replacedMS := version.Volume.ReplacedMs
	isCheap := extraBytes <= size/2+recentAllowanceBytes
	if position <= maxRecentVersions && (isCheap || version.Volume.HasDeletedFiles) {
		expiresMS = replacedMS + hourlyHistoryMS
	}
	// The history has the version that was current at each full hour and day of the volume's life.
	keepFor := func(periodMS, retentionMS int64) {
		markMS := replacedMS - max(replacedMS-h.volume.CreatedMs, 0)%periodMS
		if markMS > version.CreatedMs {
			expiresMS = max(expiresMS, markMS+retentionMS)
		}
	}
	keepFor(hourMS, hourlyHistoryMS)
	keepFor(dayMS, dailyHistoryMS)
	return expiresMS
}

// CanPruneVolumeVersion reports whether a version can leave the history. Until a user has recovered a restored
// volume, nodes may still report what the versions from before the restore need to find their place.
func CanPruneVolumeVersion(r VolumeReader, v *pb.Volume, version *pb.ArtifactVersion) bool {
	return IsVolumeConfirmed(r, v) || !compat.ClusterGeneration(r.Cluster()).IsEarlierEpoch(version.Version)
}

// HasLeftVolumeHistory reports whether a version belongs to a volume, and its time in the history has ended.
func HasLeftVolumeHistory(version *pb.ArtifactVersion, nowMS int64) bool {
	expiresMS := version.GetVolume().GetExpiresMs()
	return expiresMS > 0 && expiresMS <= nowMS
}

// ProtectedVolumeVersion returns the newest clean version of v that has its copies, or nil. It also returns
// when the volume last had the version's files.
func ProtectedVolumeVersion(r VolumeReader, v *pb.Volume) (version *pb.ArtifactVersion, timeMS int64) {
	if v.PreviousVersion != 0 {
		version = VolumeVersion(r, v, v.PreviousVersion)
		return version, version.GetCreatedMs()
	}
	version = VolumeVersion(r, v, v.Version)
	hasCopies := version.GetVolume().GetHadCopies() || len(version.GetNodeIds()) >= DefaultReplicaCount
	if !hasCopies || version.Volume.GetUnclean() || len(version.NodeIds) == 0 {
		return nil, 0
	}
	return version, v.StoredMs
}

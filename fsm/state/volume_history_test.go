package state

import (
	"slices"
	"testing"

	pb "llmos/proto/llmos/v1"
)

// liveVolume adds a version every 5 minutes, and returns the ages of the versions that stay, in minutes.
func liveVolume(days int64, template *pb.VolumeState, holders ...string) (ages []int64) {
	const minuteMS = 60_000
	v := &pb.Volume{Definition: &pb.VolumeDefinition{LimitBytes: 100 << 30}}
	var line []*pb.ArtifactVersion
	var nowMS int64
	for nowMS < days*dayMS {
		nowMS += 5 * minuteMS
		v.Version++
		if len(line) > 0 {
			line[0].Volume.ReplacedMs = nowMS
		}
		s := CopyVolumeState(template)
		s.Deferred = true
		line = slices.Insert(line, 0, &pb.ArtifactVersion{Version: v.Version, CreatedMs: nowMS, NodeIds: holders, Volume: s})
		for i, next := range PlanVolumeHistory(v, line, DefaultReplicaCount, nowMS) {
			line[i].Volume = next
		}
		line = slices.DeleteFunc(line, func(version *pb.ArtifactVersion) bool { return version.Volume == nil })
	}
	for _, version := range line {
		ages = append(ages, (nowMS-version.CreatedMs)/minuteMS)
	}
	return ages
}

func TestVolumeHistoryIsHourlyForADayAndDailyForAWeek(t *testing.T) {
	want := []int64{0, 5, 10, 15, 20, 25, 30, 35, 40, 45, 50}
	for hour := int64(1); hour < 24; hour++ {
		want = append(want, hour*60+5)
	}
	for day := int64(1); day < 7; day++ {
		want = append(want, day*24*60+5)
	}
	// Each version rewrites the same hot file, so a week of history adds little.
	got := liveVolume(10, &pb.VolumeState{UsedBytes: 10 << 30, AddedBytes: 100 << 20, RewrittenBytes: 100 << 20}, "a", "b")
	if !slices.Equal(got, want) {
		t.Errorf("the history has the ages %v, want %v", got, want)
	}
}

func TestHistoryOfRewrittenVolumeIsBoundedBySize(t *testing.T) {
	got := liveVolume(2, &pb.VolumeState{UsedBytes: 10 << 30, AddedBytes: 10 << 30, RewrittenBytes: 10 << 30}, "a", "b")
	if want := []int64{0, 5, 65}; !slices.Equal(got, want) {
		t.Errorf("the history has the ages %v, want %v", got, want)
	}
}

func TestVersionsWithoutSecondCopyAreBounded(t *testing.T) {
	got := liveVolume(10, &pb.VolumeState{UsedBytes: 1 << 20, AddedBytes: 1 << 20}, "a")
	const first = 10*24*60 - 5 // its copy never completes
	if len(got) > 50 || got[maxPendingVersions-1] != (maxPendingVersions-1)*5 || got[len(got)-1] != first {
		t.Errorf("the history has the ages %v, want the newest %d versions, the first one and at most 50", got, maxPendingVersions)
	}
}

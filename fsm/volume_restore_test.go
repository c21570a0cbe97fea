package fsm

import (
	"bytes"
	"slices"
	"testing"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

func TestRestoredVolumeContinuesWithNewestVersion(t *testing.T) {
	placed := []string{"volume create db", "volume-job first db cpu=100", "plan first-1 1 n-a"}
	lost := slices.Concat(placed, []string{"report n-a LOST first-1.e1.r0", "nodestate n-a LOST"})
	const copyReported = "volume-copy n-b db version=1 files=x"
	for name, test := range map[string]struct {
		beforeBackup, afterRestore []string
		want                       uint64
	}{
		"the lease in the backup has ended": {
			beforeBackup: placed,
			afterRestore: []string{copyReported},
			want:         1,
		},
		"its node has deleted the directory": {
			beforeBackup: placed,
			afterRestore: []string{"report n-a STOPPED first-1.e1.r0", "volume-report n-a db UNUSED first-1.e1.r0 lease=1", copyReported},
			want:         1,
		},
		"a later writer is reported first, and then lost": {
			beforeBackup: placed[:1],
			afterRestore: []string{"volume-report n-a db IN_USE second-1.e1.r0 lease=2", copyReported, "nodestate n-a LOST"},
			want:         1,
		},
		"a user has given up the lease": {
			beforeBackup: slices.Concat(lost, []string{"volume recover db"}),
			afterRestore: []string{copyReported},
			want:         0,
		},
	} {
		t.Run(name, func(t *testing.T) {
			k := newRestoredScenario(t, test.beforeBackup...)
			for _, line := range append(test.afterRestore, "volume recover db") {
				if got := k.runLine(line); got != "ok\n" {
					t.Fatalf("%q returned %q, want ok", line, got)
				}
			}
			if v := k.volumeNamed("db"); v.Version != test.want || v.Writer != nil {
				t.Errorf("the recovered volume is %s, want version %d and no writer", k.runLine("volumes"), test.want)
			}
		})
	}
}

// lateVolumeReports returns the commands by which a node and a store announce the current version of v.
func lateVolumeReports(st *state.State, v *pb.Volume) map[string]*pb.Command {
	d := v.Definition
	version := state.VolumeVersion(st, v, v.Version)
	stored := st.ManagedCopy(version, "/store", d.Queue)
	stored.Managed.Generation = "1"
	hold := &pb.HoldArtifact{NodeId: "n-b", Artifact: version.Artifact, Version: version.Version,
		ManifestSha256: version.ManifestSha256, Content: version,
		Provenance: &pb.ArtifactProvenance{Generation: 1, Owner: d.Owner, Queue: d.Queue, User: d.Owner, Volume: stored.Managed.Volume}}
	report := &pb.ReportVolume{NodeId: "n-b",
		Report: &pb.VolumeReport{Definition: d, Outcome: pb.VolumeOutcome_VOLUME_OUTCOME_IN_USE, TaskId: "second-1.e1.r0", Lease: 2}}
	return map[string]*pb.Command{
		"a copy in the store":   recordUploadCommand(&pb.RecordUpload{Version: stored}),
		"a copy on a node":      {Op: &pb.Command_HoldArtifact{HoldArtifact: hold}},
		"a directory on a node": {Op: &pb.Command_ReportVolume{ReportVolume: report}},
	}
}

func TestRemovalOfRecoveredVolumeIsFinal(t *testing.T) {
	for _, source := range []string{"a copy in the store", "a copy on a node", "a directory on a node"} {
		for name, test := range map[string]struct {
			removal    []string
			wantVolume bool
		}{
			"after the recovery":  {removal: []string{"volume recover db", "volume rm db"}},
			"before the recovery": {removal: []string{"volume rm db"}, wantVolume: true},
		} {
			t.Run(source+" "+name, func(t *testing.T) {
				k := newRestoredScenario(t, "queue-store /store", "volume create db")
				k.runLine("volume-copy n-a db version=1 files=x")
				late := lateVolumeReports(k.fsm.State(), k.volumeNamed("db"))[source]
				for _, line := range test.removal {
					if got := k.runLine(line); got != "ok\n" {
						t.Fatalf("%q returned %q, want ok", line, got)
					}
				}
				st, err := ReadSnapshot(bytes.NewReader(snapshotBytes(t, k.fsm.State())))
				if err != nil {
					t.Fatal(err)
				}
				k.fsm.publish(st)
				// After an error, the node or the store would keep its files.
				if got := k.applyCommands([]*pb.Command{late}); got != "ok\n" {
					t.Errorf("the late report returned %q, want ok", got)
				}
				if v := k.volumeNamed("db"); (v != nil) != test.wantVolume {
					t.Errorf("the late report left the volume %v, want a volume: %t", v, test.wantVolume)
				}
			})
		}
	}
}

package fsm

import (
	"fmt"
	"strings"
	"testing"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
)

func init() {
	commandBuilders["queue-store"] = func(_ *scenario, w scriptLine) *pb.Command { // queue-store LOCATION
		queues := []*pb.Queue{{Name: state.DefaultQueue, Weight: 1, Store: w.arg(0)}}
		return &pb.Command{Op: &pb.Command_SetQueues{SetQueues: &pb.SetQueues{Queues: queues}}}
	}
	commandBuilders["managed"] = managedCopyCommand
	queries["managed-copies"] = showManagedCopies
}

// managedCopyCommand parses `managed start|done VOLUME|ARTIFACT VERSION error=`.
func managedCopyCommand(k *scenario, w scriptLine) *pb.Command {
	name := w.arg(1)
	if v := k.volumeNamed(name); v != nil {
		name = taskconventions.VolumeArtifact(v.Definition.Id)
	}
	st := k.fsm.State()
	stored := st.ManagedCopy(st.ArtifactVersion(name, uint64(w.parseNumber("", 0, w.arg(2)))), "/store", state.DefaultQueue)
	return recordUploadCommand(&pb.RecordUpload{Version: stored, Started: w.arg(0) == "start", Error: w.set["error"]})
}

func recordUploadCommand(record *pb.RecordUpload) *pb.Command {
	return &pb.Command{Op: &pb.Command_RecordUpload{RecordUpload: record}}
}

func showManagedCopies(s *state.State, _ scriptLine) string {
	var copies []string
	for v := range s.ArtifactVersions("") {
		switch {
		case state.HasManagedCopy(v):
			copies = append(copies, fmt.Sprint(v.Version, " is stored"))
		case state.IsManaged(v):
			copies = append(copies, fmt.Sprint(v.Version, " is being uploaded"))
		}
	}
	return "copies: " + strings.Join(copies, ", ") + "\n"
}

func TestRestoredClusterAdoptsVolumeFromStore(t *testing.T) {
	for _, test := range []struct {
		name, generation, queue string
		wantVolume              bool
	}{
		{"a copy from before the restore", "1", state.DefaultQueue, true},
		{"a copy from another restore of the backup", "2 (other)", state.DefaultQueue, true},
		{"a copy of a volume that was removed since the restore", "2", state.DefaultQueue, false},
		{"a copy that claims another queue", "1", "other", false},
	} {
		t.Run(test.name, func(t *testing.T) {
			k := newRestoredScenario(t, "queue-store /store")
			id := strings.Repeat("a", taskconventions.VolumeIDLength)
			content := volumeContent("x")
			stored := &pb.StoredVersion{
				Location: "/store",
				Queue:    state.DefaultQueue,
				Artifact: taskconventions.VolumeArtifact(id),
				Number:   7,
				Parts:    []*pb.StoredPart{{Name: content.ContentName, ManifestSha256: content.ManifestSha256}},
				Managed: &pb.ManagedCopy{Generation: test.generation, Volume: &pb.VolumeProvenance{
					Definition: &pb.VolumeDefinition{Id: id, Name: "db", Queue: test.queue, Owner: "ann",
						Personal: true, LimitBytes: 1 << 30},
					State: &pb.VolumeState{Lease: 3, Sequence: 2, InUse: true},
				}},
			}
			answer := k.applyCommands([]*pb.Command{recordUploadCommand(&pb.RecordUpload{Version: stored})})
			st := k.fsm.State()
			v := st.Volume(id)
			if (v != nil) != test.wantVolume {
				t.Fatalf("the command returned %q and left the volume %v, want a volume: %t", answer, v, test.wantVolume)
			}
			if v == nil {
				return
			}
			plan, f := state.PlanVolumeRecovery(st, v, 0)
			if f != nil || plan.Version != 7 || plan.DiscardsChanges || !v.Definition.Personal || v.Definition.Owner != "ann" {
				t.Errorf("the volume %v has the recovery %v (%v), want ann's personal volume with version 7", v, plan, f)
			}
		})
	}
}

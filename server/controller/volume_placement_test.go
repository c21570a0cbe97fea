package controller_test

import (
	"crypto/sha256"
	"fmt"
	"testing"

	"google.golang.org/protobuf/proto"

	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
	"llmos/server/controller"
)

const mib = 1 << 20

// newControllerWithWrittenVolume returns a cluster in which n-a has the directory of the volume db, with
// 100 MiB of files. If isStored is set, n-a also has a version of 80 MiB.
func newControllerWithWrittenVolume(t *testing.T, isStored bool) *testController {
	r := newControllerWithVolume(t)
	r.mustApply(volumeJobCommand(t, "writer gpus=0"))
	r.runCommands("settle", "report n-a/1 1 writer-1.e1.r0=SUCCEEDED", "settle")
	v := r.log.State().FindVolume("db", "default", "ann")
	report := &pb.ReportVolume{NodeId: "n-a", Report: &pb.VolumeReport{Definition: v.Definition, Lease: v.Lease, TaskId: "writer-1.e1.r0",
		Outcome: pb.VolumeOutcome_VOLUME_OUTCOME_FAILED, Error: "not enough disk space", UsedBytes: 100 * mib}}
	if isStored {
		digest := sha256.Sum256([]byte("db"))
		report.Report.Outcome = pb.VolumeOutcome_VOLUME_OUTCOME_STORED
		report.Report.Error = ""
		report.Content = &pb.ArtifactVersion{ManifestSha256: digest[:], SizeBytes: 80 * mib, Files: 1,
			ContentName: taskconventions.VolumeContentName}
	}
	r.mustApply(&pb.Command{Op: &pb.Command_ReportVolume{ReportVolume: report}})
	return r
}

// addNodeWithDisk adds a node with 4 GPUs, of whose disk other files use takenMiB.
func (r *testController) addNodeWithDisk(id string, capacityMiB, takenMiB int64) {
	n := makeNode(id, 8, 4)
	n.TaskNetwork = &pb.TaskNetwork{}
	n.TaskDiskBytes = capacityMiB * mib
	n.DiskTakenBytes = takenMiB * mib
	r.known[id] = n
	r.runCommands("hello "+id+"/1", "settle")
}

func (r *testController) fillDiskOfFirstNode(isOnlyProblem bool) {
	n := proto.CloneOf(r.known["n-a"])
	n.Unfit = "the disk is full"
	n.OnlyDiskFull = isOnlyProblem
	n.TaskDiskBytes = 200 * mib
	n.DiskTakenBytes = 200 * mib
	r.loop.Step(controller.InventoryChanged{NodeID: n.Id, Node: n}, r.now)
	r.runCommand("settle")
}

// nodeOrReason returns the node of a job's first attempt, or why the job is pending.
func (r *testController) nodeOrReason(jobID string) string {
	if task := r.log.State().Task(jobID + ".e1.r0"); task != nil {
		return task.NodeId
	}
	return r.loop.Explain(jobID).GetReason()
}

func TestPlacementCountsDiskSpaceOfVolume(t *testing.T) {
	const noSpace = "no eligible node has enough disk space for volume db: the job needs 180 MiB on n-b, which has %d MiB free"
	for name, c := range map[string]struct {
		capacityMiB, takenMiB, sampleMiB int64
		want                             string
	}{
		"enough space":                      {180, 0, 0, "n-b"},
		"space for only the directory":      {179, 0, 0, fmt.Sprintf(noSpace, 179)},
		"large disk with other files":       {1000, 900, 0, fmt.Sprintf(noSpace, 100)},
		"free space beyond tasks' capacity": {50, 0, 500, "n-b"},
		"sample from before the files":      {1000, 900, 1000, fmt.Sprintf(noSpace, 100)},
	} {
		t.Run(name, func(t *testing.T) {
			r := newControllerWithWrittenVolume(t, true)
			r.addNodeWithDisk("n-b", c.capacityMiB, c.takenMiB)
			r.loop.Step(controller.ProgressReceived{NodeID: "n-b", DiskFreeBytes: c.sampleMiB * mib}, r.now)
			command := volumeJobCommand(t, "reader gpus=4") // n-a has 2 GPUs
			if got := r.loop.PlanJob(command.GetSubmitJob().Spec, "ann"); got.StartsNow != (c.want == "n-b") {
				t.Errorf("PlanJob() = %v, want %q", got, c.want)
			}
			r.mustApply(command)
			r.runCommand("settle")
			if got := r.nodeOrReason("reader-1"); got != c.want {
				t.Errorf("the job's node or reason is %q, want %q", got, c.want)
			}
		})
	}
}

func TestFullDiskAcceptsOnlyJobsThatNeedItsVolume(t *testing.T) {
	const unschedulable = "no node is ready: n-a is unschedulable"
	for name, c := range map[string]struct {
		isStored, isOnlyProblem bool
		otherNodeMiB            int64 // 0 means no other node
		want                    string
	}{
		"unstored files":              {false, true, 0, "n-a"},
		"unstored files, larger node": {false, true, 1000, "n-a"},
		"stored files, larger node":   {true, true, 1000, "n-b"},
		"stored files, smaller node":  {true, true, 100, "n-a"},
		"another problem":             {false, false, 0, unschedulable},
	} {
		t.Run(name, func(t *testing.T) {
			r := newControllerWithWrittenVolume(t, c.isStored)
			r.fillDiskOfFirstNode(c.isOnlyProblem)
			if c.otherNodeMiB > 0 {
				r.addNodeWithDisk("n-b", c.otherNodeMiB, 0)
			}
			r.mustApply(submitCommand(t, []string{"before", "gpus=0"}))
			clean := volumeJobCommand(t, "clean gpus=1")
			clean.GetSubmitJob().Spec.Roles[0].Resources.DiskBytes = 10 * mib
			r.mustApply(clean)
			r.mustApply(submitCommand(t, []string{"after", "gpus=0"}))
			r.runCommand("settle")
			if got := r.nodeOrReason("clean-1"); got != c.want {
				t.Errorf("the node or reason of the job with the volume is %q, want %q", got, c.want)
			}
			for _, id := range []string{"before-1", "after-1"} {
				if got := r.nodeOrReason(id); got != "n-b" && got != unschedulable {
					t.Errorf("the node or reason of %s is %q, want n-b or %q", id, got, unschedulable)
				}
			}
		})
	}
}

func TestJobOnFullDiskWaitsForBusyGPUs(t *testing.T) {
	r := newControllerWithWrittenVolume(t, false)
	r.mustApply(submitCommand(t, []string{"busy", "gpus=2"}))
	r.runCommand("settle")
	r.fillDiskOfFirstNode(true)
	r.mustApply(volumeJobCommand(t, "clean gpus=1"))
	r.runCommand("settle")
	const want = "needs 1 GPU, but none are free; in use by busy-1"
	if got := r.nodeOrReason("clean-1"); got != want {
		t.Errorf("the job's node or reason is %q, want %q", got, want)
	}
}

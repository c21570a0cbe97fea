package controller_test

import (
	"strings"
	"testing"

	pb "llmos/proto/llmos/v1"
)

func newControllerWithVolume(t *testing.T) *testController {
	r := newTestController(t)
	r.known["n-a"] = makeNode("n-a", 8, 2)
	r.known["n-a"].TaskNetwork = &pb.TaskNetwork{} // marks an agent that mounts volumes
	r.runCommands("hello n-a/1", "settle",
		`log change_volume {user: "ann", create {definition {name: "db", queue: "default", limit_bytes: 1073741824}}}`)
	return r
}

func volumeJobCommand(t *testing.T, words string) *pb.Command {
	command := submitCommand(t, strings.Fields(words))
	command.GetSubmitJob().Spec.Roles[0].Volumes = []*pb.VolumeMount{{Name: "db"}}
	return command
}

func TestJobThatCannotStartDoesNotKeepVolumeFromOthers(t *testing.T) {
	r := newControllerWithVolume(t)
	for _, words := range []string{"large gpus=4", "twin gpus=4", "small gpus=1"} {
		r.mustApply(volumeJobCommand(t, words))
	}
	r.runCommands("settle", "ticks 1m n-a")
	if got := r.log.State().Job("small-1").GetState(); got != pb.JobState_JOB_STATE_RUNNING {
		t.Errorf("the job that fits is %s, want it running", got)
	}
}

func TestJobsWithSameNeedsTakeTurnsForVolume(t *testing.T) {
	r := newControllerWithVolume(t)
	r.mustApply(volumeJobCommand(t, "first gpus=4"))
	r.mustApply(volumeJobCommand(t, "second gpus=4"))
	r.runCommands("settle", "ticks 1m n-a")
	const inLine = "job first-1 is next in line for volume db"
	if got := r.loop.Explain("second-1").GetReason(); got != inLine {
		t.Errorf("Explain(second-1) = %q, want %q", got, inLine)
	}
	if _, snapshot, _ := r.loop.PoolSnapshot(); len(snapshot.Pending) != 1 {
		t.Errorf("the pools see %d pending jobs, want 1", len(snapshot.Pending))
	}
	r.runCommand("stop first-1")
	if got := r.loop.Explain("second-1").GetReason(); got == inLine {
		t.Errorf("Explain(second-1) = %q, although that job has stopped", got)
	}
}

func TestDryRunReportsVolumeInUse(t *testing.T) {
	r := newControllerWithVolume(t)
	spec := volumeJobCommand(t, "second gpus=1").GetSubmitJob().Spec
	if resp := r.loop.PlanJob(spec, "ann"); !resp.StartsNow {
		t.Errorf("PlanJob() with an idle volume = %v, want a start", resp)
	}
	r.mustApply(volumeJobCommand(t, "first gpus=1"))
	r.runCommand("settle")
	const want = "volume db is in use by job first-1 on node n-a"
	if resp := r.loop.PlanJob(spec, "ann"); resp.StartsNow || resp.Explanation.GetReason() != want {
		t.Errorf("PlanJob() = %v, want the reason %q", resp, want)
	}
}

func TestJobWithTwoVolumesIsNotOvertaken(t *testing.T) {
	for name, c := range map[string]struct {
		writerMay []string
		want      pb.JobState
	}{
		"plain writer":             {nil, pb.JobState_JOB_STATE_PENDING},
		"writer that submits jobs": {[]string{"submit"}, pb.JobState_JOB_STATE_RUNNING},
	} {
		t.Run(name, func(t *testing.T) {
			r := newControllerWithVolume(t)
			r.runCommand(`log change_volume {user: "ann", create {definition {name: "cache", queue: "default", limit_bytes: 1073741824}}}`)
			writer := volumeJobCommand(t, "writer gpus=0")
			writer.GetSubmitJob().Spec.May = c.writerMay
			r.mustApply(writer)
			r.runCommand("settle")
			both := volumeJobCommand(t, "both gpus=0")
			both.GetSubmitJob().Spec.Roles[0].Volumes = []*pb.VolumeMount{{Name: "db"}, {Name: "cache"}}
			r.mustApply(both)
			later := volumeJobCommand(t, "later gpus=0")
			later.GetSubmitJob().Spec.Roles[0].Volumes = []*pb.VolumeMount{{Name: "cache"}}
			r.mustApply(later)
			r.runCommands("settle", "ticks 1m n-a")
			if got := r.log.State().Job("later-1").GetState(); got != c.want {
				t.Errorf("the later job is %s, want %s", got, c.want)
			}
		})
	}
}

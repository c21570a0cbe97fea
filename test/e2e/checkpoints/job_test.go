package checkpoints

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"syscall"

	"llmos/proto/client"
	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/rig"
	"llmos/test/harness/wait"
)

const jobFileTemplate = `name: %s
command: [%q, %q]
count: %d
spread: node
framework: pytorch
resources: {cpu: 1, memory: 2Gi}
env:
  CONTROL_DIR: %q
  KILL: %q
  GLOO_SOCKET_IFNAME: lo
  HF_HUB_OFFLINE: "1"
  HF_HUB_DISABLE_TELEMETRY: "1"
  OMP_NUM_THREADS: "1"
  PYTHONDONTWRITEBYTECODE: "1"
%s
`

// trainingJob is a job that runs a training script. The test and testdata/harness.py communicate
// through the files in controlDir.
type trainingJob struct {
	*testCluster
	trainingScript
	name       string
	controlDir string
	kill       string           // selects the save in which the script kills a rank; empty for none
	pauses     map[int]*os.File // locked files, by step
}

func (c *testCluster) newJob(name string, s trainingScript) *trainingJob {
	return &trainingJob{testCluster: c, trainingScript: s, name: name, controlDir: c.T.TempDir(), pauses: map[int]*os.File{}}
}

// submitJob submits the job with additional job-file fields and flags of `llmos run`.
func (j *trainingJob) submitJob(fields string, flags ...string) {
	j.T.Helper()
	script, err := filepath.Abs(filepath.Join("testdata", j.script))
	j.Must(err)
	text := fmt.Sprintf(jobFileTemplate, j.name, os.Getenv(pythonEnv), script, j.ranks, j.controlDir, j.kill, fields)
	j.submitJobFile(text, flags...)
}

// submitJobFile submits a job file with the given text.
func (j *trainingJob) submitJobFile(text string, flags ...string) {
	j.T.Helper()
	path := filepath.Join(j.controlDir, "job.yaml")
	j.Must(os.WriteFile(path, []byte(text), 0o644))
	_, err := j.Run(j.Ctx, slices.Concat([]string{"run"}, flags, []string{path})...)
	j.Must(err)
	j.T.Cleanup(j.logDiagnostics)
}

// logDiagnostics logs the job's state and output if the test has failed.
func (j *trainingJob) logDiagnostics() {
	if !j.T.Failed() {
		return
	}
	for _, args := range [][]string{{"why", j.name}, {"checkpoints", j.name}, {"logs", "--tail", "30", j.name}} {
		out, _ := j.Command(j.Ctx, args...).CombinedOutput() // the output includes any error
		j.T.Logf("llmos %v:\n%s", args, out)
	}
}

// pauseAtStep makes every rank block after the given step until resumeFromStep is called.
func (j *trainingJob) pauseAtStep(step int) {
	lock, err := os.Create(filepath.Join(j.controlDir, fmt.Sprintf("pause-%d", step)))
	j.Must(err)
	j.T.Cleanup(func() { lock.Close() })
	j.Must(syscall.Flock(int(lock.Fd()), syscall.LOCK_EX))
	j.pauses[step] = lock
}

func (j *trainingJob) resumeFromStep(step int) {
	j.Must(syscall.Flock(int(j.pauses[step].Fd()), syscall.LOCK_UN))
}

// waitForJobView polls the job until check returns nil. It fails the test if the job ends first.
func (j *trainingJob) waitForJobView(check func(*pb.JobView) error) {
	j.T.Helper()
	wait.NoError(j.T, func() error {
		view, err := j.API.GetJob(j.Ctx, &pb.GetJobRequest{JobId: j.name})
		if err != nil {
			return wait.Permanent(err)
		}
		err = check(view)
		if err != nil && client.Finished(view.Job.State) {
			return wait.Permanent(fmt.Errorf("job %s ended: %w", j.name, err))
		}
		return err
	})
}

func (j *trainingJob) waitForSuccess() {
	j.T.Helper()
	j.waitForJobView(func(view *pb.JobView) error {
		if view.Job.State != pb.JobState_JOB_STATE_SUCCEEDED {
			return fmt.Errorf("GetJob() returned state %v, want %v", view.Job.State, pb.JobState_JOB_STATE_SUCCEEDED)
		}
		return nil
	})
}

// waitForSave waits until all ranks of an attempt have paused after the save of a step, and llmos
// has that save on two nodes.
func (j *trainingJob) waitForSave(attempt uint64, step int) {
	j.T.Helper()
	j.waitForJobView(func(*pb.JobView) error {
		records := j.readRecords()
		for rank := range j.ranks {
			want := reportRecord{Attempt: attempt, Rank: rank, Name: stepRecord, Value: strconv.Itoa(step + saveSteps/2)}
			if !slices.Contains(records, want) {
				return fmt.Errorf("the script reported the starts %+v, want the record %+v", j.startRecords(), want)
			}
		}
		return j.checkStepIsStored(attempt, step, 2)
	})
}

// checkStepIsStored returns an error unless the job's newest checkpoint is the given save, and each
// of its parts has the given number of copies.
func (j *trainingJob) checkStepIsStored(attempt uint64, step, copies int) error {
	label := step
	if j.label != nil {
		label = j.label(step)
	}
	list, err := j.API.ListCheckpoints(j.Ctx, &pb.ListCheckpointsRequest{JobId: j.name})
	if err != nil {
		return err
	}
	if len(list.Checkpoints) == 0 {
		return fmt.Errorf("ListCheckpoints() returned no checkpoints, want step %d", label)
	}
	newest := list.Checkpoints[0]
	if newest.Epoch != attempt || newest.Step != int64(label) || newest.State != pb.CheckpointState_CHECKPOINT_STATE_GOOD {
		return fmt.Errorf("ListCheckpoints() returned step %d of attempt %d in state %v, want a good step %d of attempt %d",
			newest.Step, newest.Epoch, newest.State, label, attempt)
	}
	for _, part := range newest.Ranks {
		if len(part.NodeIds) < copies {
			return fmt.Errorf("ListCheckpoints() returned %d copies of rank %d's part of step %d, want %d", len(part.NodeIds), part.Rank, label, copies)
		}
	}
	return nil
}

// agentOfRank returns the agent that runs a rank of the current attempt.
func (j *trainingJob) agentOfRank(rank int) *rig.Process {
	j.T.Helper()
	task := j.view().Tasks[rank]
	i := slices.IndexFunc(j.Agents, func(agent *rig.Process) bool { return agent.HasTask(task.Id) })
	if i < 0 {
		j.T.Fatalf("HasTask(%s) returned false on all agents, want true on one", task.Id)
	}
	return j.Agents[i]
}

// taskDir returns the agent's directory for a rank of the current attempt.
func (j *trainingJob) taskDir(rank int) string {
	j.T.Helper()
	return filepath.Join(j.agentOfRank(rank).DataDir, "tasks", j.view().Tasks[rank].Id)
}

func (j *trainingJob) view() *pb.JobView {
	j.T.Helper()
	view, err := j.API.GetJob(j.Ctx, &pb.GetJobRequest{JobId: j.name})
	j.Must(err)
	return view
}

// waitForStoredStep waits until checkStepIsStored succeeds.
func (j *trainingJob) waitForStoredStep(attempt uint64, step, copies int) {
	j.T.Helper()
	j.waitForJobView(func(*pb.JobView) error { return j.checkStepIsStored(attempt, step, copies) })
}

// crashRank kills the main process of a rank, which ends the attempt and uses a retry.
func (j *trainingJob) crashRank(rank int) {
	j.T.Helper()
	j.Must(j.agentOfRank(rank).KillTask(j.view().Tasks[rank].Id))
}

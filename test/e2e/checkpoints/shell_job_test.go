package checkpoints

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	pb "llmos/proto/llmos/v1"
)

const shellJobTemplate = `name: %s
command: [sh, %q]
count: %d
one_per_node: true
resources: {cpu: 100m, memory: 256Mi}
env: {CONTROL_DIR: %q}
%s
`

// The ranks of a sharded job store only their own shards, so each node lacks the other rank's part.
const (
	shardedJobFields = "checkpoint: {path: out, ranks: each, copies: 1, keep: 5}\nretries: 2\nlost_after: 10m\n"
	shellShardBytes  = 3 << 20 // two saves exceed the size up to which a node copies all files
)

// shellJob is a job whose tasks run the shell scripts that the test sends to them.
type shellJob struct {
	*trainingJob
	attempt uint64            // the attempt that receives the scripts
	scripts int               // number of scripts sent
	sums    map[string]string // SHA-256 of each saved shard, by path
}

// startShellJob submits a job with additional job-file fields.
func (c *testCluster) startShellJob(name string, ranks int, fields string) *shellJob {
	c.T.Helper()
	j := &shellJob{trainingJob: c.newJob(name, trainingScript{ranks: ranks}), attempt: 1, sums: map[string]string{}}
	j.Must(os.Chmod(j.controlDir, 0o777))
	text, err := os.ReadFile("testdata/run_commands.sh")
	j.Must(err)
	script := filepath.Join(j.controlDir, "run_commands.sh")
	j.Must(os.WriteFile(script, text, 0o644))
	fields = os.Expand(fields, func(string) string { return j.controlDir })
	j.submitJobFile(fmt.Sprintf(shellJobTemplate, name, script, ranks, j.controlDir, fields))
	return j
}

// startRestoredJob returns a job of two ranks that has saved steps 1 and 2, has crashed, and has
// restored those saves on demand. In fields, $CONTROL_DIR is the job's control directory.
func (c *testCluster) startRestoredJob(fields string) *shellJob {
	c.T.Helper()
	j := c.startShellJob("sharded", 2, shardedJobFields+fields)
	j.saveStep(1)
	j.saveStep(2)
	j.crashAndResume()
	j.checkRanksHaveMounts()
	return j
}

// sendLine waits until a rank reads its pipe, and writes a command to the pipe.
func (j *shellJob) sendLine(rank int, command string) {
	j.T.Helper()
	path := filepath.Join(j.controlDir, fmt.Sprintf("%s-1.e%d.r%d", j.name, j.attempt, rank))
	var pipe *os.File
	j.waitForJobView(func(*pb.JobView) (err error) {
		pipe, err = os.OpenFile(path, os.O_WRONLY|syscall.O_NONBLOCK, 0)
		return err
	})
	defer pipe.Close()
	_, err := fmt.Fprintln(pipe, command)
	j.Must(err)
}

// startScript makes a rank run a script, and returns the script's path.
func (j *shellJob) startScript(rank int, script string) string {
	j.T.Helper()
	j.scripts++
	path := filepath.Join(j.controlDir, fmt.Sprint("script-", j.scripts))
	j.Must(os.WriteFile(path, []byte(script), 0o644))
	j.sendLine(rank, "run "+path)
	return path
}

// tryScript makes a rank run a script, and returns the script's output and exit code.
func (j *shellJob) tryScript(rank int, script string) (output, code string) {
	j.T.Helper()
	path := j.startScript(rank, script)
	var codeText []byte
	j.waitForJobView(func(*pb.JobView) (err error) {
		codeText, err = os.ReadFile(path + ".code")
		if err != nil {
			return fmt.Errorf("rank %d has not finished %q, want an exit code: %w", rank, script, err)
		}
		return nil
	})
	text, err := os.ReadFile(path + ".output")
	j.Must(err)
	return strings.TrimSpace(string(text)), strings.TrimSpace(string(codeText))
}

// runScript is like tryScript, for a script that must succeed.
func (j *shellJob) runScript(rank int, script string) string {
	j.T.Helper()
	output, code := j.tryScript(rank, script)
	if code != "0" {
		j.T.Fatalf("rank %d of attempt %d ran %q and got exit code %s, want 0; output:\n%s", rank, j.attempt, script, code, output)
	}
	return output
}

func (j *shellJob) checkOutput(rank int, script, want string) {
	j.T.Helper()
	if got := j.runScript(rank, script); got != want {
		j.T.Fatalf("rank %d of attempt %d ran %q and printed %q, want %q", rank, j.attempt, script, got, want)
	}
}

func shardPath(step, rank int) string { return fmt.Sprintf("out/step-%d/shard-%d", step, rank) }

// saveStep makes every rank save a random shard, and waits until llmos has stored the step.
func (j *shellJob) saveStep(step int) {
	j.T.Helper()
	const script = `mkdir -p out/.new
head -c %[1]d /dev/urandom >out/.new/shard-%[2]d
sha256sum <out/.new/shard-%[2]d
mv out/.new out/step-%[3]d`
	for rank := range j.ranks {
		j.sums[shardPath(step, rank)] = j.runScript(rank, fmt.Sprintf(script, shellShardBytes, rank, step))
	}
	j.waitForStoredStep(j.attempt, step, 1)
}

// checkFileIsShard checks that a rank reads the data of a saved shard from path.
func (j *shellJob) checkFileIsShard(rank int, path, shard string) {
	j.T.Helper()
	j.checkOutput(rank, "sha256sum <"+path, j.sums[shard])
}

// checkSavesAreComplete checks that every rank reads all shards of the given steps.
func (j *shellJob) checkSavesAreComplete(steps ...int) {
	j.T.Helper()
	for reader := range j.ranks {
		for _, step := range steps {
			for writer := range j.ranks {
				shard := shardPath(step, writer)
				j.checkFileIsShard(reader, shard, shard)
			}
		}
	}
}

func (j *shellJob) crashAndResume() {
	j.T.Helper()
	j.sendLine(0, "exit 1")
	j.waitForNextAttempt()
}

// waitForNextAttempt waits until all ranks of the next attempt accept scripts.
func (j *shellJob) waitForNextAttempt() {
	j.T.Helper()
	j.attempt++
	for rank := range j.ranks {
		j.sendLine(rank, "true")
	}
}

// finish makes all ranks exit, and waits until the job has succeeded.
func (j *shellJob) finish() {
	j.T.Helper()
	for rank := range j.ranks {
		j.sendLine(rank, "exit 0")
	}
	j.waitForSuccess()
}

// waitForEvent waits until the job has an event whose message contains text.
func (j *shellJob) waitForEvent(text string) {
	j.T.Helper()
	j.waitForJobView(func(view *pb.JobView) error {
		var messages []string
		for _, event := range view.Events {
			if strings.Contains(event.Message, text) {
				return nil
			}
			messages = append(messages, event.Message)
		}
		return fmt.Errorf("GetJob() returned the events %q, want an event that contains %q", messages, text)
	})
}

func (j *shellJob) checkRetriesLeft(want int32) {
	j.T.Helper()
	if got := j.view().Job.RetriesLeft; got != want {
		j.T.Errorf("GetJob() returned %d retries left in attempt %d, want %d", got, j.attempt, want)
	}
}

package e2e

import (
	"encoding/json"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	pb "llmos/proto/llmos/v1"
)

// curl sends a request to a Unix socket from inside a task, and returns the decoded JSON response.
// The task's shell expands variables in the socket path.
func (c *testCluster) curl(task, socket, path string, args ...string) (response map[string]any) {
	c.T.Helper()
	line := append([]string{"exec", task, "--", "sh", "-c", `s=$1; shift; exec curl -sS --unix-socket "$(eval echo "$s")" "$@"`, "sh", socket, "http://llmos" + path}, args...)
	s := runCLI(c.T, c, line...)
	if s.code != 0 {
		c.T.Fatalf("curl %s returned %v, want exit code 0", path, s)
	}
	if s.stdout != "" {
		if err := json.Unmarshal([]byte(s.stdout), &response); err != nil {
			c.T.Fatalf("cannot decode the response to %s as JSON: %v: %s", path, err, s.stdout)
		}
	}
	return response
}

const ownSocket = "$LLMOS_API"

// errorMessage returns the error message in a task API response.
func errorMessage(response map[string]any) string {
	output, _ := response["error"].(map[string]any)
	text, _ := output["message"].(string)
	return text
}

// TestTaskAPISocketServesOnlyOwnTask checks that a task can read its own description, report
// progress and submit jobs through its socket, also after an agent restart. The socket must reject
// other processes.
func TestTaskAPISocketServesOnlyOwnTask(t *testing.T) {
	skipIfShort(t)
	if _, err := exec.LookPath("curl"); err != nil {
		t.Skip("curl is not installed")
	}
	c := startCluster(t, 1, 1, "none")
	spec := c.newJobSpec("line", 2, 0)
	spec.May = []string{"submit"}
	line, plain := c.submit(spec), c.submit(c.newJobSpec("plain", 1, 0))
	c.waitForRunning(line)
	c.waitForRunning(plain)
	rank := line + ".1"
	own := c.curl(rank, ownSocket, "/v1/task")
	if peers, _ := own["peers"].([]any); own["job_id"] != line || own["rank"] != 1.0 || len(peers) != 2 {
		t.Errorf("GET /v1/task in rank 1 returned %v, want the job's ID, rank 1 and 2 peers", own)
	}
	c.curl(rank, ownSocket, "/v1/progress", "-d", `{"step": 3, "steps": 9, "loss": 0.5}`)
	c.WaitForJob(line, "step 3", func(v *pb.JobView) bool {
		return len(v.Progress) > 0 && v.Progress[len(v.Progress)-1].Step == 3 && v.Progress[len(v.Progress)-1].Values["loss"] == 0.5
	})
	const step = "name: step\ncommand: [sh, -c, exit 3]\n"
	submitted, _ := c.curl(rank, ownSocket, "/v1/jobs", "--data-binary", step, "-H", "Idempotency-Key: one")["job_id"].(string)
	if v := c.getJob(submitted); v.Job.User != c.getJob(line).Job.User {
		t.Errorf("the submitted job %s belongs to %s, want the owner of the submitting job", submitted, v.Job.User)
	}
	c.WaitForJob(submitted, "the failure", func(v *pb.JobView) bool { return v.Job.State == pb.JobState_JOB_STATE_FAILED })

	const again = `"$LLMOS_PROGRAM" run --wait -- sh -c 'exit 4'`
	if s := runCLI(t, c, "exec", rank, "--", "sh", "-c", again); s.code != 4 || !strings.HasPrefix(s.stdout, "sh-") {
		t.Errorf("llmos run inside the task returned %v, want the inner job's ID and its exit code 4", s)
	}
	if output := errorMessage(c.curl(plain, ownSocket, "/v1/jobs", "--data-binary", step)); output != "the tasks of plain-1 are not allowed to submit jobs" {
		t.Errorf("POST /v1/jobs without the submit permission returned the error %q, want \"not allowed to submit jobs\"", output)
	}
	if output := errorMessage(c.curl(rank, ownSocket, "/v1/jobs", "--data-binary", step+"queue: elsewhere\n")); !strings.Contains(output, "not to elsewhere") {
		t.Errorf("POST /v1/jobs to another queue returned the error %q, want \"not to elsewhere\"", output)
	}
	if output := errorMessage(c.curl(rank, ownSocket, "/v1/jobs/"+plain)); output != `job line-1 did not submit a job with ID "plain-1"` {
		t.Errorf("GET of an unrelated job returned the error %q, want \"did not submit a job\"", output)
	}
	of := c.taskEnv(line+".0", "LLMOS_API")
	if output := errorMessage(c.curl(plain, of, "/v1/task")); !strings.HasPrefix(output, "this socket belongs to task line-1.e1.r0,") {
		t.Errorf("GET /v1/task on another task's socket returned the error %q, want \"this socket belongs to task\"", output)
	}

	agent := c.Agents[0]
	agent.Kill()
	if err := agent.Start(); err != nil {
		t.Fatal(err)
	}
	if err := c.WaitReady(c.Ctx); err != nil {
		t.Fatal(err)
	}
	c.waitForRunning(line)
	// The client retries until the restarted agent listens again.
	retryFlags := []string{"--retry", "100", "--retry-connrefused", "--retry-delay", "1"}
	if again := c.curl(rank, ownSocket, "/v1/jobs", append(retryFlags, "--data-binary", step, "-H", "Idempotency-Key: one")...); again["job_id"] != submitted || again["repeated_request"] != true {
		t.Errorf("after the agent's restart the same request gives %v, want %s", again, submitted)
	}
	if ended := c.curl(rank, ownSocket, "/v1/jobs/"+submitted); ended["state"] != "JOB_STATE_FAILED" || ended["exit_code"] != 3.0 {
		t.Errorf("GET of the submitted job returned %v, want JOB_STATE_FAILED with exit code 3", ended)
	}
	c.finishJob("line")
	c.waitForSuccess(line)
}

// TestDocumentedTaskAPIExamplesRun runs the manual's examples of the task API inside a task.
func TestDocumentedTaskAPIExamplesRun(t *testing.T) {
	skipIfShort(t)
	if _, err := exec.LookPath("curl"); err != nil {
		t.Skip("curl is not installed")
	}
	examples := readExamples(t, "docs/jobs/task-api.md", "task")
	c := startCluster(t, 1, 1, "none")
	spec := c.newJobSpec("pipeline", 1, 0)
	spec.May = []string{"submit"}
	if os.Geteuid() == 0 { // use another user than the agent's, to check file permissions
		if err := errors.Join(os.Chmod(filepath.Dir(c.markerDir), 0o711), os.Chmod(c.Bin, 0o755)); err != nil {
			t.Fatal(err)
		}
		spec.Roles[0].User = "nobody"
	}
	id := c.submit(spec)
	c.waitForRunning(id)
	runInTask := func(line string) string {
		t.Helper()
		s := runCLI(t, c, "exec", id, "--", "sh", "-ec", line)
		if s.code != 0 || strings.Contains(s.stdout, `"error"`) {
			t.Errorf("the example %q returned %v, want exit code 0 and no API error", line, s)
		}
		return s.stdout
	}
	runInTask(`for name in step evaluate; do printf 'name: %s\ncommand: ["true"]\n' $name > $name.yaml; done`)
	output := ""
	for _, block := range examples {
		for line := range strings.Lines(block.Text) {
			output += runInTask(line)
		}
	}
	for _, want := range []string{`"job_name":"pipeline"`, `"job_id":"step-1"`, `"state":`, "evaluate-1"} {
		if !strings.Contains(strings.ReplaceAll(output, `": `, `":`), want) {
			t.Errorf("the examples printed %q, want text that contains %s", output, want)
		}
	}
	c.WaitForJob(id, "step 120", func(v *pb.JobView) bool { return len(v.Progress) > 0 && v.Progress[0].Step == 120 })
}

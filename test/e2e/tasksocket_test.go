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
func (d *desk) curl(task, socket, path string, args ...string) (answer map[string]any) {
	d.t.Helper()
	line := append([]string{"exec", task, "--", "sh", "-c", `s=$1; shift; exec curl -sS --unix-socket "$(eval echo "$s")" "$@"`, "sh", socket, "http://llmos" + path}, args...)
	s := llmos(d.t, d.c, line...)
	if s.code != 0 {
		d.t.Fatalf("%s: %+v", path, s)
	}
	if s.out != "" {
		if err := json.Unmarshal([]byte(s.out), &answer); err != nil {
			d.t.Fatalf("%s: %v: %s", path, err, s.out)
		}
	}
	return answer
}

const ownSocket = "$LLMOS_API"

// refusal returns the error message in a task API response.
func refusal(answer map[string]any) string {
	said, _ := answer["error"].(map[string]any)
	text, _ := said["message"].(string)
	return text
}

// TestTaskAPISocketServesOnlyOwnTask checks that a task can read its own description, report
// progress and submit jobs through its socket, also after an agent restart. The socket must reject
// other processes.
func TestTaskAPISocketServesOnlyOwnTask(t *testing.T) {
	slow(t)
	if _, err := exec.LookPath("curl"); err != nil {
		t.Skip("tasks speak by curl here, and there is none")
	}
	d := sit(t, 1, "none")
	spec := d.job("line", 2, 0)
	spec.May = []string{"submit"}
	line, plain := d.submit(spec), d.submit(d.job("plain", 1, 0))
	d.seeRunning(line)
	d.seeRunning(plain)
	rank := line + ".1"
	own := d.curl(rank, ownSocket, "/v1/task")
	if peers, _ := own["peers"].([]any); own["job_id"] != line || own["rank"] != 1.0 || len(peers) != 2 {
		t.Errorf("rank 1 reads %v", own)
	}
	d.curl(rank, ownSocket, "/v1/progress", "-d", `{"step": 3, "steps": 9, "loss": 0.5}`)
	d.see(line, "at step 3", func(v *pb.JobView) bool {
		return len(v.Progress) > 0 && v.Progress[len(v.Progress)-1].Step == 3 && v.Progress[len(v.Progress)-1].Values["loss"] == 0.5
	})
	const step = "name: step\ncommand: [sh, -c, exit 3]\n"
	submitted, _ := d.curl(rank, ownSocket, "/v1/jobs", "--data-binary", step, "-H", "Idempotency-Key: one")["job_id"].(string)
	if v := d.view(submitted); v.Job.User != d.view(line).Job.User {
		t.Errorf("%s belongs to %s", submitted, v.Job.User)
	}
	d.see(submitted, "failed", func(v *pb.JobView) bool { return v.Job.State == pb.JobState_JOB_STATE_FAILED })

	const again = `"$LLMOS_PROGRAM" run --wait -- sh -c 'exit 4'`
	if s := llmos(t, d.c, "exec", rank, "--", "sh", "-c", again); s.code != 4 || !strings.HasPrefix(s.out, "sh-") {
		t.Errorf("llmos run in the task: %+v", s)
	}
	if said := refusal(d.curl(plain, ownSocket, "/v1/jobs", "--data-binary", step)); said != "the tasks of plain-1 are not allowed to submit jobs" {
		t.Errorf("without the right: %q", said)
	}
	if said := refusal(d.curl(rank, ownSocket, "/v1/jobs", "--data-binary", step+"queue: elsewhere\n")); !strings.Contains(said, "not to elsewhere") {
		t.Errorf("to another queue: %q", said)
	}
	if said := refusal(d.curl(rank, ownSocket, "/v1/jobs/"+plain)); said != `job line-1 did not submit a job with ID "plain-1"` {
		t.Errorf("about another job: %q", said)
	}
	of := d.ask(line+".0", "LLMOS_API")
	if said := refusal(d.curl(plain, of, "/v1/task")); !strings.HasPrefix(said, "this socket belongs to task line-1.e1.r0,") {
		t.Errorf("another task's socket: %q", said)
	}

	agent := d.c.Agents[0]
	agent.Kill()
	if err := agent.Start(); err != nil {
		t.Fatal(err)
	}
	if err := d.c.WaitReady(d.ctx); err != nil {
		t.Fatal(err)
	}
	d.seeRunning(line)
	// The client retries until the restarted agent listens again.
	patiently := []string{"--retry", "100", "--retry-connrefused", "--retry-delay", "1"}
	if again := d.curl(rank, ownSocket, "/v1/jobs", append(patiently, "--data-binary", step, "-H", "Idempotency-Key: one")...); again["job_id"] != submitted || again["repeated_request"] != true {
		t.Errorf("after the agent's restart the same request gives %v, want %s", again, submitted)
	}
	if ended := d.curl(rank, ownSocket, "/v1/jobs/"+submitted); ended["state"] != "JOB_STATE_FAILED" || ended["exit_code"] != 3.0 {
		t.Errorf("the job that it submitted: %v", ended)
	}
	d.end("line")
	d.seeDone(line)
}

// TestDocumentedTaskAPIExamplesRun runs the manual's examples of the task API inside a task.
func TestDocumentedTaskAPIExamplesRun(t *testing.T) {
	slow(t)
	if _, err := exec.LookPath("curl"); err != nil {
		t.Skip("tasks speak by curl here, and there is none")
	}
	examples := readExamples(t, "docs/jobs/task-api.md", "task")
	d := sit(t, 1, "none")
	spec := d.job("pipeline", 1, 0)
	spec.May = []string{"submit"}
	if os.Geteuid() == 0 { // use another user than the agent's, to check file permissions
		if err := errors.Join(os.Chmod(filepath.Dir(d.dir), 0o711), os.Chmod(d.c.Bin, 0o755)); err != nil {
			t.Fatal(err)
		}
		spec.Roles[0].User = "nobody"
	}
	id := d.submit(spec)
	d.seeRunning(id)
	within := func(line string) string {
		t.Helper()
		s := llmos(t, d.c, "exec", id, "--", "sh", "-ec", line)
		if s.code != 0 || strings.Contains(s.out, `"error"`) {
			t.Errorf("%s\n%+v", line, s)
		}
		return s.out
	}
	within(`for name in step evaluate; do printf 'name: %s\ncommand: ["true"]\n' $name > $name.yaml; done`)
	said := ""
	for _, block := range examples {
		for line := range strings.Lines(block.Text) {
			said += within(line)
		}
	}
	for _, want := range []string{`"job_name":"pipeline"`, `"job_id":"step-1"`, `"state":`, "evaluate-1"} {
		if !strings.Contains(strings.ReplaceAll(said, `": `, `":`), want) {
			t.Errorf("the answers lack %s:\n%s", want, said)
		}
	}
	d.see(id, "at step 120", func(v *pb.JobView) bool { return len(v.Progress) > 0 && v.Progress[0].Step == 120 })
}

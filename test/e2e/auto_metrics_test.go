package e2e

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/runmetrics"
	"llmos/test/harness/fixture"
	"llmos/test/harness/rig"
)

const trainerOutputScript = `import sys, llmos
print(" 50%|#####     | 1/2 [00:01<00:01]")
print({"loss": sys.argv[1], "accuracy": "0.25", "epoch": "0.5"})
if llmos.rank() == 0 and "report" in sys.argv:
    llmos.report(step=7, accuracy=0.75)
`

func TestUnmodifiedTrainerShowsItsMetrics(t *testing.T) {
	python, err := exec.LookPath("python3")
	if testing.Short() || err != nil {
		t.Skip("slow test that needs Python; run make test-all")
	}
	c := fixture.Start(t, rig.Config{Servers: 1, Agents: 1, Devices: "none"})
	dir := t.TempDir()
	c.Must(os.WriteFile(filepath.Join(dir, "train.py"), []byte(trainerOutputScript), 0o644))
	run := func(name, command, fields string) *pb.Job {
		file := filepath.Join(dir, "job.yaml")
		c.Must(os.WriteFile(file, []byte("name: "+name+"\nworkdir: .\ncommand: "+python+" train.py "+command+"\n"+fields), 0o644))
		c.MustRun("run", file)
		return c.WaitForJob(name, "the job's end", func(v *pb.JobView) bool { return state.IsJobFinished(v.Job.State) }).Job
	}
	m := run("mixed", "2.5 report", "framework: pytorch").Metrics
	if m.GetStep() != 7 || runmetrics.Find(m, "loss").GetLast() != 2.5 || runmetrics.Find(m, "accuracy").GetMin() != 0.75 {
		t.Errorf("the job has the metrics %v, want the printed loss with the reported step and accuracy", m)
	}
	if job := run("unaffected", "nan", "stop_on_divergence: true"); job.State != pb.JobState_JOB_STATE_SUCCEEDED || job.Metrics.GetStep() != 1 {
		t.Errorf("a job without act_on_auto_metrics ended as %v with %v, want success at step 1", job.State, job.Metrics)
	}
	if job := run("stopped", "nan; sleep 600", "stop_on_divergence: true\nact_on_auto_metrics: true"); job.EndReason.GetKind() != pb.EndKind_END_KIND_DIVERGED {
		t.Errorf("a job with act_on_auto_metrics ended with %v, want a divergence", job.EndReason)
	}
	c.Must(os.WriteFile(filepath.Join(dir, "llmos.py"), []byte("print('own copy')"), 0o644))
	c.MustRun("run", "--wait", "--name", "own", "--workdir", "/", "--", python, "-c", "import sys; sys.path.append(sys.argv[1]); import llmos", dir)
	if log := c.MustRun("logs", "own"); !strings.Contains(log, "own copy") {
		t.Errorf("the job printed %q, want the output of its own llmos module", log)
	}
}

package e2e

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	pb "llmos/proto/llmos/v1"
	"llmos/test/rig/apptainer"
)

// TestMain makes the test binary act as a fake Apptainer when it is invoked as one.
func TestMain(m *testing.M) {
	if apptainer.Invoked() {
		os.Exit(apptainer.Main())
	}
	os.Exit(m.Run())
}

// TestApptainerJobRunsFromImageFile checks that a job with a .sif image runs, survives an agent
// restart and supports exec. Without Apptainer, the job must stay pending with a reason.
func TestApptainerJobRunsFromImageFile(t *testing.T) {
	slow(t)
	dir := t.TempDir()
	image := filepath.Join(dir, "train.sif")
	if err := apptainer.WriteImage(image); err != nil {
		t.Skip(err)
	}
	t.Setenv("LLMOS_ENGINE", filepath.Join(dir, "none.sock"))
	d := sit(t, 1, "none")
	filed := func(name, script string) *pb.JobSpec {
		spec := d.job(name, 1, 0)
		spec.Roles[0].Resources.MemoryBytes = 512 << 20 // the fake Apptainer process counts toward this limit
		spec.Roles[0].Image, spec.Roles[0].Command = image, []string{"sh", "-c", script}
		return spec
	}
	waits := d.submit(filed("waits", "true"))
	d.see(waits, "waiting for Apptainer", func(v *pb.JobView) bool {
		return strings.Contains(v.WaitingReason, "no node has a working container runtime")
	})
	if _, err := apptainer.Install(dir); err != nil {
		t.Fatal(err)
	}
	t.Setenv("PATH", dir+":"+os.Getenv("PATH"))
	agent := d.c.Agents[0]
	restart := func() {
		agent.Kill()
		if err := agent.Start(); err != nil {
			t.Fatal(err)
		}
		if err := d.c.WaitReady(d.ctx); err != nil {
			t.Fatal(err)
		}
	}
	restart()
	d.seeNode("its Apptainer", func(n *pb.Node) bool { return n.Engine.GetKind() == "apptainer" && n.Engine.FileRunner != "" })
	d.seeDone(waits)
	id := d.submit(filed("filed", `echo "from $FROM"; until [ -e "$LLMOS_JOB_DIR/end" ]; do sleep 0.05; done; echo end`))
	d.seeRunning(id)
	restart()
	if v := d.seeRunning(id); v.Job.Epoch != 1 {
		t.Errorf("the task was started again: %v", v.Job)
	}
	if s := llmos(t, d.c, "exec", id, "--", "sh", "-c", `echo $FROM`); s.code != 0 || s.out != "image\n" {
		t.Errorf("exec: %+v", s)
	}
	llmos(t, d.c, "exec", id, "--", "sh", "-c", `touch "$LLMOS_JOB_DIR/end"`) // ignore the result: the task's exit may kill the command
	d.seeDone(id)
	if s := llmos(t, d.c, "logs", id); s.out != "from image\nend\n" {
		t.Errorf("logs: %+v", s)
	}
	seeAlone(t, agent)
}

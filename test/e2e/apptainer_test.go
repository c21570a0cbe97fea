package e2e

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/rig/apptainer"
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
	skipIfShort(t)
	dir := t.TempDir()
	image := filepath.Join(dir, "train.sif")
	if err := apptainer.WriteImage(image); err != nil {
		t.Skip(err)
	}
	t.Setenv("LLMOS_ENGINE", filepath.Join(dir, "none.sock"))
	c := startCluster(t, 1, 1, "none")
	newImageFileSpec := func(name, script string) *pb.JobSpec {
		spec := c.newJobSpec(name, 1, 0)
		spec.Roles[0].Resources.MemoryBytes = 512 << 20 // the fake Apptainer process counts toward this limit
		spec.Roles[0].Image, spec.Roles[0].Command = image, []string{"sh", "-c", script}
		return spec
	}
	waits := c.submit(newImageFileSpec("waits", "true"))
	c.WaitForJob(waits, "a pending reason about Apptainer", func(v *pb.JobView) bool {
		return strings.Contains(v.WaitingReason, "Apptainer can run")
	})
	if _, err := apptainer.Install(dir); err != nil {
		t.Fatal(err)
	}
	t.Setenv("PATH", dir+":"+os.Getenv("PATH"))
	agent := c.Agents[0]
	restart := func() {
		agent.Kill()
		if err := agent.Start(); err != nil {
			t.Fatal(err)
		}
		if err := c.WaitReady(c.Ctx); err != nil {
			t.Fatal(err)
		}
	}
	restart()
	c.waitForNode("Apptainer", func(n *pb.Node) bool { return n.Engine.GetKind() == "apptainer" && n.Engine.FileRunner != "" })
	c.waitForSuccess(waits)
	id := c.submit(newImageFileSpec("filed", `echo "from $FROM"; until [ -e "$LLMOS_JOB_DIR/end" ]; do sleep 0.05; done; echo end`))
	c.waitForRunning(id)
	restart()
	if v := c.waitForRunning(id); v.Job.Epoch != 1 {
		t.Errorf("the job is in attempt %d after the agent restarted, want attempt 1: %v", v.Job.Epoch, v.Job)
	}
	if s := runCLI(t, c, "exec", id, "--", "sh", "-c", `echo $FROM`); s.code != 0 || s.stdout != "image\n" {
		t.Errorf("llmos exec returned %v, want exit code 0 and the image's value of $FROM", s)
	}
	runCLI(t, c, "exec", id, "--", "sh", "-c", `touch "$LLMOS_JOB_DIR/end"`) // ignore the result: the task's exit may kill the command
	c.waitForSuccess(id)
	if s := runCLI(t, c, "logs", id); s.stdout != "from image\nend\n" {
		t.Errorf("llmos logs returned %v, want the lines \"from image\" and \"end\"", s)
	}
	waitForTaskCleanup(t, agent)
}

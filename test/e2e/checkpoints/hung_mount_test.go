package checkpoints

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/fixture"
	"llmos/test/harness/rig"
)

// hang mounts a FUSE file system without a server at dir. Every call on it blocks, as on a hard NFS
// mount during an outage, until the test ends.
func hang(t *testing.T, dir string) {
	device, err := syscall.Open("/dev/fuse", syscall.O_RDWR|syscall.O_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		syscall.Close(device)
		_ = syscall.Unmount(dir, syscall.MNT_DETACH)
	})
	options := fmt.Sprintf("fd=%d,rootmode=40000,user_id=0,group_id=0,allow_other", device)
	if err := syscall.Mount("hung", dir, "fuse", 0, options); err != nil {
		t.Fatal(err)
	}
}

func TestStoppedJobsOnHungMountReleaseTheirGPUs(t *testing.T) {
	skipWithoutMounts(t)
	t.Parallel()
	c := fixture.Start(t, rig.Config{Servers: 1, Agents: 1, Devices: "3xH100-80GB", NoSharedDir: true})
	mount := t.TempDir()
	local := t.TempDir()
	run := func(name string, args ...string) {
		c.MustRun(append([]string{"run", "--name", name, "--gpus", "1", "--cpu", "10m", "--code", "shared"}, args...)...)
	}
	file := filepath.Join(local, "job.yaml")
	c.Must(os.WriteFile(file, fmt.Appendf(nil, `command: echo started; until [ -e %s/end ]; do sleep 0.1; done
outputs: [{path: model, artifact: model}]
`, local), 0o644))
	run("ending", "--workdir", mount, file)
	c.WaitForLog("ending", "started")

	hang(t, mount)
	c.Must(os.WriteFile(filepath.Join(local, "end"), nil, 0o644))
	run("workdir", "--workdir", mount+"/project", "--", "true")
	run("program", "--workdir", local, "--env", "PATH="+mount+"/bin:/bin", "--", "true") // blocks the shim
	jobs := []string{"ending", "workdir", "program"}
	for _, job := range jobs {
		c.WaitForStdout("the file system at "+mount+" does not respond", "why", job, "-o", "json")
		c.MustRun("stop", job)
	}
	c.WaitForStdout("the file system at "+mount+" does not respond", "nodes")
	c.MustRun("run", "--wait", "--gpus", "3", "--workdir", local, "--", "true")
	for _, job := range jobs {
		c.WaitForJob(job, "the job's end", func(v *pb.JobView) bool { return state.IsJobFinished(v.Job.State) })
	}
	if why := c.MustRun("why", "program"); strings.Contains(why, "does not respond") {
		t.Errorf("llmos why for an ended job printed %q, want no blocked path", why)
	}
}

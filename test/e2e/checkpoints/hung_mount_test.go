package checkpoints

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/fixture"
	"llmos/test/harness/rig"
)

// hang mounts a FUSE file system without a server at dir. Every call on it blocks, as on a hard NFS
// mount during an outage, until the test ends. After disconnect, every call fails instead.
func hang(t *testing.T, dir string) (disconnect func()) {
	device, err := syscall.Open("/dev/fuse", syscall.O_RDWR|syscall.O_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	disconnect = sync.OnceFunc(func() { _ = syscall.Close(device) })
	t.Cleanup(func() {
		disconnect()
		_ = syscall.Unmount(dir, syscall.MNT_DETACH)
	})
	options := fmt.Sprintf("fd=%d,rootmode=40000,user_id=0,group_id=0,allow_other", device)
	if err := syscall.Mount("hung", dir, "fuse", 0, options); err != nil {
		t.Fatal(err)
	}
	return disconnect
}

func TestStoppedJobsOnHungMountReleaseTheirGPUs(t *testing.T) {
	skipWithoutMounts(t)
	t.Parallel()
	c := fixture.Start(t, rig.Config{Servers: 1, Agents: 1, Devices: "3xH100-80GB", NoSharedDir: true})
	mount := t.TempDir()
	// Unlike NFS, a FUSE file system without a server serializes the lookups in a directory, with a lock
	// that no signal interrupts. On one mount, the agent's blocked lookup would keep the CLI from exiting.
	results := t.TempDir()
	local := t.TempDir()
	run := func(name string, args ...string) {
		c.MustRun(append([]string{"run", "--name", name, "--gpus", "1", "--cpu", "10m", "--code", "shared"}, args...)...)
	}
	file := filepath.Join(local, "job.yaml")
	c.Must(os.WriteFile(file, fmt.Appendf(nil, `command: echo started; until [ -e %s/end ]; do sleep 0.1; done
outputs: [{path: model, artifact: model}]
`, local), 0o644))
	run("ending", "--workdir", results, file)
	c.WaitForLog("ending", "started")

	hang(t, mount)
	hang(t, results)
	c.Must(os.WriteFile(filepath.Join(local, "end"), nil, 0o644))
	run("workdir", "--workdir", mount+"/project", "--", "true")
	run("program", "--workdir", local, "--env", "PATH="+mount+"/bin:/bin", "--", "true") // blocks the shim
	jobs := []string{"ending", "workdir", "program"}
	blocked := []string{results, mount, mount}
	for i, job := range jobs {
		c.WaitForStdout("the file system at "+blocked[i]+" does not respond", "why", job, "-o", "json")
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

func TestReplicaStartsWhileSharedDirHangs(t *testing.T) {
	skipWithoutMounts(t)
	t.Parallel()
	c := fixture.Start(t, rig.Config{Servers: 1, Agents: 1, Devices: "1xH100-80GB"})
	c.Must(os.Chmod(filepath.Dir(c.Dir), 0o755)) // for the user nobody
	hang(t, c.SharedDir())
	dir := t.TempDir()
	serve := func(name, fields, command string) {
		file := filepath.Join(dir, name+".yaml")
		text := fmt.Sprintf("name: %s\n%s\nservice: {health: ['true']}\ncommand: %s; echo started; exec sleep 600\n", name, fields, command)
		c.Must(os.WriteFile(file, []byte(text), 0o644))
		c.MustRun("serve", "--no-wait", file)
	}
	c.MustRun("run", "--name", "batch", "--workdir", "/", "--", "true")
	serve("needs", "", "echo $LLMOS_JOB_DIR")
	serve("root", "", "env")
	// The sandbox cannot hide single job directories, so it must replace the whole mount.
	serve("member", "user: nobody", "env; grep -F "+c.Dir+"/ /proc/self/mounts")
	for _, name := range []string{"root", "member"} {
		log := c.WaitForLog(name+"-1_0", "\nstarted")
		if strings.Contains(log, "LLMOS_JOB_DIR=") || strings.Contains(log, "hung "+c.SharedDir()) {
			t.Errorf("service %s has its job directory or the hung mount:\n%s", name, log)
		}
		c.WaitForStdout("started without its job directory", "why", name, "-o", "json")
	}
	for _, job := range []string{"batch", "needs-1_0"} {
		view := c.WaitForJob(job, "the placement", func(v *pb.JobView) bool { return v.Job.Epoch > 0 })
		if view.Job.StartedMs != 0 {
			t.Errorf("job %s has started, want it to wait for the shared directory", job)
		}
	}
}

func TestReplicaStartsWhileSharedDirFails(t *testing.T) {
	skipWithoutMounts(t)
	t.Parallel()
	c := fixture.Start(t, rig.Config{Servers: 1, Agents: 1, Devices: "1xH100-80GB"})
	c.Must(os.Chmod(filepath.Dir(c.Dir), 0o755)) // for the user nobody
	disconnect := hang(t, c.SharedDir())
	disconnect()
	for _, user := range []string{"root", "nobody"} {
		file := filepath.Join(t.TempDir(), "service.yaml")
		text := fmt.Sprintf("name: %s\nuser: %[1]s\nservice: {health: ['true']}\ncommand: exec sleep 600\n", user)
		c.Must(os.WriteFile(file, []byte(text), 0o644))
		c.MustRun("serve", file)
		c.WaitForStdout("started without its job directory", "why", user, "-o", "json")
	}
}

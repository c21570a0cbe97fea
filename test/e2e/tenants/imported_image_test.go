package tenants

import (
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/creack/pty"
	v1 "github.com/google/go-containerregistry/pkg/v1"

	"llmos/proto/importsource"
	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/imagetest"
	"llmos/test/harness/rig"
)

// startImageCluster starts two nodes without a container runtime, with two teams and the image that the result names.
func startImageCluster(t *testing.T) (*tenantCluster, *imagetest.Registry) {
	base, err := rig.BaseLayer()
	if err != nil {
		t.Skip(err)
	}
	registry := imagetest.StartRegistry(t, "")
	t.Setenv(importsource.MirrorsEnv, registry.URL)
	t.Setenv("LLMOS_ENGINE", filepath.Join(t.TempDir(), "none.sock"))
	config := agentFlags("--user", "nobody", "--cpu", "8", "--allow-mount", os.TempDir())
	config.Agents = 2
	config.Devices = "2xH100-80GB"
	c := startNewCluster(t, config)
	c.addUser("rita", "member", "red")
	c.addUser("bea", "member", "blue")
	c.mustRunCLI(nil, "access", "close")
	settings := v1.Config{Env: []string{"RELEASE=one"}, WorkingDir: "/workspace",
		Entrypoint: []string{"echo", "entry"}, Cmd: []string{"cmd"}}
	own := imagetest.Layer(t, imagetest.Dir("workspace", 65534), imagetest.File("workspace/model", "weights"))
	c.image = registry.Publish("red/train:1", v1.ConfigFile{Config: settings}, base, own)
	return c, registry
}

func TestIsolatedQueueRunsImageWithoutContainerRuntime(t *testing.T) {
	skipUnlessSlowAndRoot(t)
	c, registry := startImageCluster(t)
	rita := c.users["rita"]
	run := func(want, script string, flags ...string) {
		t.Helper()
		args := append([]string{"run", "--follow", "--image", c.image}, flags...)
		c.checkCLIOutput(rita, 0, want, append(args, "--", "sh", "-ec", script)...)
	}
	c.checkCLIOutput(nil, 0, "on", "config", "get", "security.multi_team")
	c.checkCLIOutput(rita, 0, "entry cmd", "run", "--follow", "--name", "first", "--image", c.image)
	for _, node := range []string{"agent1", "agent2"} { // no task sees the changes of an earlier one
		run("one weights 65534 /workspace", `[ ! -e new ]; touch new; echo $RELEASE $(cat model) $(id -u) $PWD`, "--where", "node = "+node)
	}
	run("shared", `touch /dev/shm/$RANK $TMPDIR/$RANK; until [ -e /dev/shm/0 ] && [ -e $TMPDIR/1 ]; do sleep 0.05; done; echo shared`,
		"--tasks", "2", "--gpus", "1", "--where", "node = agent1")
	run("209715200", `cat /sys/fs/cgroup/memory.max || cat /sys/fs/cgroup/memory/memory.limit_in_bytes`, "--memory", "200Mi")

	run("resumed with trained", `if [ "$LLMOS_RESUME" ]; then echo "resumed with $(cat "$LLMOS_RESUME/weights")"; exit; fi
		busybox mkdir ckpt/step-5; echo trained > ckpt/step-5/weights; echo "@llmos checkpoint step=5 path=$PWD/ckpt/step-5"; exit 1`,
		"--retries", "1", "--checkpoint-path", "/workspace/ckpt")
	c.mustRunCLI(rita, "volume", "create", "notes")
	run("", `echo kept > /notes/file; busybox mkdir out; echo result > out/file`, "--volume", "notes:/notes", "--save", "out=made")
	run("kept result", `echo $(cat /notes/file $LLMOS_INPUTS/in/file)`, "--volume", "notes:/notes", "--input", "in=made")

	spec := c.shellJobSpec("idle", "red", "echo started; sleep 1000")
	id := c.submitJob(rita, spec)
	c.waitForLogAs(rita, id, "started")
	for _, agent := range c.Agents {
		agent.Kill()
		c.Must(agent.Start())
	}
	c.Must(c.WaitReady(c.Ctx))
	c.checkCLIOutput(rita, 0, "one weights", "exec", id, "--", "sh", "-c", `echo $RELEASE $(cat model)`)
	screen, err := pty.Start(c.Command(c.Ctx, "exec", id, "--", "tty"))
	c.Must(err)
	defer screen.Close()
	if shown, _ := io.ReadAll(screen); !strings.Contains(string(shown), "/dev/pts/0") {
		t.Errorf("tty printed %q in llmos exec, want the first terminal of the task", shown)
	}
	c.checkCLIOutput(rita, 1, "No such file", "exec", id, "--", "ls", os.Args[0])

	mpi := c.shellJobSpec("mpi", "red", `echo "rank $RANK has $RELEASE"`)
	mpi.Framework = pb.Framework_FRAMEWORK_MPI
	mpi.Roles[0].Count = 2
	mpi.Roles[0].Resources.MemoryBytes = 64 << 20
	c.waitForLogAs(rita, c.submitJob(rita, mpi), "rank 0 has one")

	if got := registry.BlobReads.Load(); got != 3 {
		t.Errorf("the registry sent %d blobs, want the configuration and each of the two layers once", got)
	}
	artifact := c.waitForJobAs(rita, id, func(*pb.JobView) bool { return true }).Job.Images[0].Contents[0].Name
	for _, u := range c.users {
		if out, err := c.runCLI(u, "pull", artifact, filepath.Join(t.TempDir(), "stolen")); err == nil || strings.Contains(out, "weights") {
			t.Errorf("%s can pull the stored image: %s", u.name, out)
		}
	}
	registry.Close()
	run("still one", `echo still $RELEASE`)
}

// stepScript gets the image as REGISTRY#NAME.
const stepScript = `box="srun --container-image=%s"
export RELEASE=script
$box sh -c 'echo "step $SLURM_PROCID runs $RELEASE with $(cat /workspace/model)"; touch /tmp/own'
$box touch /bin/new 2>/dev/null || echo "the image is read-only"
$box --container-name=dev --container-writable sh -c 'echo installed > /bin/new'
srun --container-name=dev --container-workdir=/bin cat new
$box --container-writable sh -c '[ -e /bin/new ] || echo "another container is unchanged"'
$box --export=ALL --container-env=RELEASE --container-mounts=$LLMOS_JOB_DIR:/job:ro sh -c 'echo "$RELEASE has" /job'
${box}x true
echo "steps done"`

func TestSlurmStepsRunImageWithoutApptainer(t *testing.T) {
	skipUnlessSlowAndRoot(t)
	c, registry := startImageCluster(t)
	script := fmt.Sprintf(stepScript, strings.Replace(c.image, "/", "#", 1))
	log := c.WaitForLog(c.sbatchInRed(c.users["rita"], script, "--nodes=2"), "steps done")
	for _, want := range []string{"step 0 runs one with weights", "step 1 runs one with weights", "the image is read-only", "installed",
		"another container is unchanged", "script has /job", "train:1x was not found in registry"} {
		if !strings.Contains(log, want) {
			t.Errorf("the log lacks %q:\n%s", want, log)
		}
	}
	if got := registry.BlobReads.Load(); got != 3 {
		t.Errorf("the registry sent %d blobs, want the configuration and each of the two layers once", got)
	}
}

func TestUserOfImageOwnsTheFilesOfItsTask(t *testing.T) {
	skipUnlessSlowAndRoot(t)
	base, err := rig.BaseLayer()
	if err != nil {
		t.Skip(err)
	}
	image := imagetest.StartRegistry(t, "").Publish("app:1", v1.ConfigFile{Config: v1.Config{User: "app"}}, base)
	c := startNewCluster(t, agentFlags())
	dir := t.TempDir()
	c.Must(os.Mkdir(filepath.Join(dir, "sub"), 0o755))
	c.Must(os.WriteFile(filepath.Join(dir, "sub", "private"), []byte("code"), 0o600))
	t.Chdir(dir)
	c.mustRunCLI(nil, "data", "push", "sub", "data")
	c.checkCLIOutput(nil, 0, "54321 code code", "run", "--follow", "--image", image, "--code", "upload", "--input", "in=data",
		"--retries", "1", "--checkpoint-path", "out", "--", "sh", "-ec", `busybox mkdir -p sub/new $HF_HUB_CACHE out/step-5
		echo trained > out/step-5/weights
		[ "$LLMOS_RESUME" ] || { echo "@llmos checkpoint step=5 path=$PWD/out/step-5"; exit 1; }
		echo $(id -u) $(cat sub/private) $(cat $LLMOS_INPUTS/in/private)`)
}

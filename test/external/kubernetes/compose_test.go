package kubernetes

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"llmos/test/harness/rig"
	"llmos/test/harness/wait"
)

func TestComposeTrainsAndKeepsState(t *testing.T) {
	image, file := packageFile(t, "image-amd64.tar"), packageFile(t, "compose.yaml")
	t.Parallel()
	env := startDocker(t)
	env.must(t, "docker", "load", "--input", image)
	compose := env.with(filepath.Join(os.Getenv("KUBE_TOOLS"), "bin/docker-compose"), "--file", file, "--file", "testdata/compose.override.yaml")
	t.Cleanup(func() {
		if t.Failed() {
			t.Log(compose.run("logs"))
		}
		compose.must(t, "down", "--volumes")
	})
	llmos := compose.with("exec", "-T", "server", "llmos")

	compose.must(t, "up", "--detach")
	wait.NoError(t, func() error { return checkNodes(llmos, 1) })
	llmos.must(t, "run", "deploy/jobs/charlm.yaml")
	finishedJob(t, llmos, "charlm")

	compose.must(t, "down")
	compose.must(t, "up", "--detach")
	finishedJob(t, llmos, "charlm")
	llmos.must(t, "run", "--name", "second", "--gpus", "1", "--", "true")
	finishedJob(t, llmos, "second")
	wait.NoError(t, func() error { return checkNodes(llmos, 1) })
}

func TestPodmanLoadsImage(t *testing.T) {
	image := packageFile(t, "image-amd64.tar")
	if reason := rig.EngineSkipReason("podman"); reason != "" {
		t.Skip(reason)
	}
	t.Parallel()
	dir, err := os.MkdirTemp("", "podman") // Podman limits the length of the path.
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	podman := command{"podman", "--storage-driver=vfs", "--root", dir + "/data", "--runroot", dir + "/run", "--tmpdir", dir + "/tmp"}
	if out := podman.must(t, "load", "--input", image); !strings.Contains(out, "localhost/llmos:") {
		t.Errorf("podman load printed %q, want the name localhost/llmos", out)
	}
}

// startDocker starts a private Docker daemon, and returns an env command that selects the daemon.
// Unlike a rig.Engine, the daemon has container networks, in its own network namespace.
func startDocker(t *testing.T) command {
	if reason := rig.EngineSkipReason("docker"); reason != "" {
		t.Skip(reason)
	}
	dir, err := os.MkdirTemp("", "docker") // The path of a socket has a length limit.
	if err != nil {
		t.Fatal(err)
	}
	host := "unix://" + dir + "/sock"
	daemon := exec.Command("unshare", "--net", "--mount", "sh", "-c", `ip link set lo up && mount -t tmpfs none /run && exec dockerd "$@"`, "sh",
		"--data-root", dir+"/data", "--exec-root", dir+"/exec", "--pidfile", dir+"/pid", "-H", host, "--exec-opt", "native.cgroupdriver=cgroupfs")
	if err := daemon.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = daemon.Process.Signal(syscall.SIGTERM)
		_ = daemon.Wait()
		_ = os.RemoveAll(dir)
	})
	env := command{"env", "DOCKER_HOST=" + host}
	wait.NoError(t, func() error {
		_, err := env.run("docker", "version")
		return err
	})
	return env
}

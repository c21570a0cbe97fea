package gpu

import (
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"llmos/test/harness/rig"
)

// unpackTree creates the tree of the packages, and an empty directory. Any user can read the tree
// and write to the directory.
func unpackTree(t *testing.T) (tree, workdir string) {
	t.Helper()
	bin, err := rig.BinDir()
	if err != nil {
		t.Fatal(err)
	}
	dir, err := os.MkdirTemp("/tmp", "gputree")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	const script = `../../deploy/packages/tree "$1/tree" "$2" && cp -r testdata "$1" && chmod -R a+rX "$1" && mkdir -m 777 "$1/work"`
	if out, err := exec.Command("sh", "-c", script, "sh", dir, bin).CombinedOutput(); err != nil {
		t.Fatalf("cannot create the tree: %v\n%s", err, out)
	}
	return filepath.Join(dir, "tree"), filepath.Join(dir, "work")
}

// TestInstalledCheckSkipsWhatItCannotTest runs llmos-gpu-check in a PID namespace without cgroups.
// nvidia-smi lists a third GPU, which CUDA_VISIBLE_DEVICES hides.
func TestInstalledCheckSkipsWhatItCannotTest(t *testing.T) {
	if testing.Short() {
		t.Skip("slow test; run make test-all")
	}
	if exec.Command("unshare", "--pid", "--fork", "--mount-proc", "setpriv", "--reuid=65534", "true").Run() != nil {
		t.Skip("the test needs root to create namespaces")
	}
	t.Parallel()
	const hiddenGPU = "GPU-33333333-3333-3333-3333-333333333333"
	for user, filesReason := range map[string]string{"0": "the agent restricts device files with cgroups", "65534": "only an agent that runs as root"} {
		t.Run("user "+user, func(t *testing.T) {
			t.Parallel()
			tree, workdir := unpackTree(t)
			cmd := exec.Command("unshare", "--pid", "--fork", "--kill-child", "--mount-proc", "sh", "-ec", `umount -l /sys/fs/cgroup || true; exec "$@"`, "sh",
				"setpriv", "--reuid="+user, "--regid="+user, "--clear-groups", tree+"/bin/llmos-gpu-check", ".", "host", "inventory", "rows", "files", "watchdog", "stranger")
			cmd.Dir = workdir
			cmd.Env = slices.Concat(simulatedHostEnv(t, hiddenGPU+" "+firstGPU+" "+secondGPU),
				[]string{"PATH=" + tree + "/../testdata:/usr/sbin:/usr/bin:/sbin:/bin", "HOME=" + workdir, "CUDA_VISIBLE_DEVICES=1,2", "REMAPPED=" + hiddenGPU})
			if out, err := cmd.CombinedOutput(); err != nil {
				t.Fatalf("llmos-gpu-check failed with %v, want success:\n%s", err, out)
			}
			report := readReport(t, workdir)
			for _, want := range []string{"pass  inventory  the devices are those of nvidia-smi", "skip  files      device files: " + filesReason,
				"skip  watchdog   the GPU memory limit: in a PID namespace", "uses its memory: in a PID namespace"} {
				if !strings.Contains(report, want) {
					t.Errorf("the report lacks %q, want that result:\n%s", want, report)
				}
			}
		})
	}
}

package exec

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"
)

func TestContainerGetsShortPathsImagePATHAndCache(t *testing.T) {
	forEachRuntime(t, checkContainerPathsAndEnv)
}

// checkContainerPathsAndEnv checks that a container sees the task's directories under their
// short paths, that the task's PATH can extend the image's, and that files in the download cache
// stay on the node.
func checkContainerPathsAndEnv(t *testing.T, e *testRuntime) {
	d := newContainerDriver(t, e)
	dir, cache := newTaskDir(t, d), t.TempDir()
	const short = "/run/llmos/exectest"
	h := startContainerTask(t, d, e, dir, `echo "$PATH"; echo mine > "$HOME/f"; mkdir -p "$HF_HUB_CACHE" && echo model > "$HF_HUB_CACHE/m"; echo "$HF_TOKEN_PATH $TORCH_HOME"`,
		func(s *Spec) {
			s.ShortDir, s.CacheDir = short, cache
			s.Env = []string{taskDirEnvPrefix + dir, "HOME=" + HomeDir(short), "PATH=/own:${PATH}:/last", "TORCH_HOME=/mine"}
		})
	end, out := waitForTaskExit(t, h), readTaskLog(t, dir)
	if end.State != Succeeded || !strings.HasPrefix(out, "/own:/") || !strings.Contains(out, "/bin:/last\n"+HomeDir(short)+"/.cache/huggingface/token /mine\n") {
		t.Errorf("the container ended with %+v and printed %q, want success with the extended PATH and the short paths", end, out)
	}
	for path, want := range map[string]string{filepath.Join(HomeDir(dir), "f"): "mine\n", filepath.Join(cache, "huggingface/hub/m"): "model\n"} {
		if data, err := os.ReadFile(path); string(data) != want {
			t.Errorf("ReadFile(%s) = %q, %v; want %q", path, data, err, want)
		}
	}
}

func TestContainerOpensOnlyGrantedAndAllowedDevices(t *testing.T) {
	forEachRuntime(t, func(t *testing.T, e *testRuntime) {
		devices := t.TempDir()
		for _, name := range []string{"granted", "capability", "allowed", "other"} {
			if err := unix.Mknod(filepath.Join(devices, name), unix.S_IFCHR|0o666, int(unix.Mkdev(1, 3))); err != nil {
				t.Skip("cannot create device files: ", err)
			}
		}
		d := newContainerDriver(t, e)
		for _, c := range []struct {
			granted, capabilities []string
			want                  string
		}{
			{nil, nil, "allowed\n"},
			{[]string{devices + "/granted"}, []string{devices + "/capability"}, "allowed\ncapability\ngranted\n"},
		} {
			dir := newTaskDir(t, d)
			h := startContainerTask(t, d, e, dir, "cd "+devices+` && for f in *; do [ -c $f ] && cat $f && echo $f; done`, func(s *Spec) {
				s.Devices, s.DeviceIDs, s.AllowedDevices = c.granted, c.granted, []string{devices + "/allow*"}
				s.CapabilityFiles = c.capabilities
			})
			if end, out := waitForTaskExit(t, h), readTaskLog(t, dir); end.State != Succeeded || out != c.want {
				t.Errorf("the container with the granted devices %v ended with %+v and printed %q, want success and %q",
					c.granted, end, out, c.want)
			}
		}
	})
}

package exec

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestContainerGetsShortPathsImagePATHAndCache(t *testing.T) {
	eachEngine(t, checkContainerHasItsSurroundings)
}

// checkContainerHasItsSurroundings checks that a container sees the task's directories under their
// short paths, that the task's PATH can extend the image's, and that files in the download cache
// stay on the node.
func checkContainerHasItsSurroundings(t *testing.T, e *testEngine) {
	d := containerDriver(t, e)
	dir, cache := taskDir(t, d), t.TempDir()
	const short = "/run/llmos/exectest"
	h := contain(t, d, e, dir, `echo "$PATH"; echo mine > "$HOME/f"; mkdir -p "$HF_HUB_CACHE" && echo model > "$HF_HUB_CACHE/m"; echo "$HF_TOKEN_PATH $TORCH_HOME"`,
		func(s *Spec) {
			s.ShortDir, s.CacheDir = short, cache
			s.Env = []string{taskDirEnvPrefix + dir, "HOME=" + HomeDir(short), "PATH=/own:${PATH}:/last", "TORCH_HOME=/mine"}
		})
	end, out := awaitExit(t, h), output(t, dir)
	if end.State != Succeeded || !strings.HasPrefix(out, "/own:/") || !strings.Contains(out, "/bin:/last\n"+HomeDir(short)+"/.cache/huggingface/token /mine\n") {
		t.Errorf("got %+v, said %s", end, out)
	}
	for path, want := range map[string]string{filepath.Join(HomeDir(dir), "f"): "mine\n", filepath.Join(cache, "huggingface/hub/m"): "model\n"} {
		if data, err := os.ReadFile(path); string(data) != want {
			t.Errorf("%s holds %q (%v), want %q", path, data, err, want)
		}
	}
}

//go:build cgo

package agent

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// TestTrialTaskLoadsNCCLPlugin builds real libraries, and loads them in real tasks.
func TestTrialTaskLoadsNCCLPlugin(t *testing.T) {
	dir := t.TempDir()
	for name, source := range map[string]string{
		"libnccl-net.so":        "",
		"libnccl-net-ofi.so":    "",
		"libnccl-net-broken.so": "void fi_getinfo(void); void init(void) { fi_getinfo(); }",
	} {
		gcc := exec.Command("gcc", "-shared", "-fPIC", "-x", "c", "-", "-o", filepath.Join(dir, name))
		gcc.Stdin = strings.NewReader(source)
		if out, err := gcc.CombinedOutput(); err != nil {
			t.Fatalf("cannot build %s: %v\n%s", name, err, out)
		}
	}
	confFile := filepath.Join(dir, "nccl.conf")
	if err := os.WriteFile(confFile, []byte("#NCCL_NET_PLUGIN=broken\nNCCL_NET_PLUGIN=ofi\nNCCL_NET_PLUGIN=none\n"), 0o644); err != nil {
		t.Fatal(err)
	}
	t.Setenv("LD_LIBRARY_PATH", dir) // tasks do not inherit the agent's environment
	path, conf := "LD_LIBRARY_PATH="+dir, "NCCL_CONF_FILE="+confFile
	for _, c := range []struct {
		env             []string
		plugin, problem string
	}{
		{[]string{"NCCL_NET_PLUGIN=broken"}, "", "libnccl-net-broken.so: cannot open shared object file: No such file or directory"},
		{[]string{path}, "libnccl-net.so", ""},
		{[]string{path, "NCCL_NET_PLUGIN=broken"}, "", dir + "/libnccl-net-broken.so: undefined symbol: fi_getinfo"},
		{[]string{path, "NCCL_NET_PLUGIN=broken,ofi"}, "libnccl-net-ofi.so", ""},
		{[]string{"NCCL_NET_PLUGIN=" + dir + "/libnccl-net-ofi.so"}, dir + "/libnccl-net-ofi.so", ""},
		{[]string{path, conf}, "libnccl-net-ofi.so", ""},
		{[]string{path, conf, "NCCL_NET_PLUGIN=none"}, "", "NCCL_NET_PLUGIN=none disables the plugin"},
	} {
		trial := runTrial(t.Context(), Config{DataDir: t.TempDir(), TaskEnv: c.env}, true)
		if trial.Err != nil {
			t.Fatal(trial.Err)
		}
		problem := ""
		if trial.PluginErr != nil {
			problem = trial.PluginErr.Error()
		}
		if trial.Plugin != c.plugin || problem != c.problem {
			t.Errorf("with --task-env %q, the task loads %q with the error %q, want %q and %q", c.env, trial.Plugin, problem, c.plugin, c.problem)
		}
	}
}

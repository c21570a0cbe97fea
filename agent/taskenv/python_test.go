package taskenv

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	pb "llmos/proto/llmos/v1"
)

// jaxClusterStub is a stub of JAX's cluster detection classes in jax/_src/clusters/cluster.py.
const jaxClusterStub = `class ClusterEnv:
    known = []

    def __init_subclass__(cls, **kwargs):
        cls.known.append(cls)
`

// TestJAXDiscoversRanksThroughClusterPlugin checks that importing JAX's cluster classes also
// registers a class for llmos, and changes nothing else for the program.
func TestJAXDiscoversRanksThroughClusterPlugin(t *testing.T) {
	if testing.Short() {
		t.Skip("slow test; run make test-all")
	}
	python, err := exec.LookPath("python3")
	if err != nil {
		t.Skip("there is no python3")
	}
	own := t.TempDir()
	for path, text := range map[string]string{"jax/__init__.py": "", "jax/_src/__init__.py": "", "jax/_src/clusters/__init__.py": jaxClusterStub,
		"sitecustomize.py": "import builtins; builtins.customized = 'by the job'"} {
		path = filepath.Join(own, path)
		if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	s := Site{TasksDir: t.TempDir(), NodeName: "n1"}
	a := jobShape{4, 1}.lastTaskAssignment(pb.Framework_FRAMEWORK_UNSPECIFIED)
	a.Attempt.RendezvousHost = "fd00::1"
	a.Role.Env = map[string]string{pythonPathEnvVar: own}
	spec, err := s.Prepare(a, 1)
	if err != nil {
		t.Fatal(err)
	}
	// If the job's own directory takes precedence, Python imports the job's module instead, and the
	// llmos class is not registered.
	for _, c := range []struct{ path, want string }{
		{filepath.Join(s.TaskDir(a.GetTask().GetId()), pythonDirName) + ":" + own, "by the job [fd00::1]:20000 [fd00::1]:7 4 3 False\n"},
		{"", "by the job none\n"},
	} {
		cmd := exec.Command(python, "-c", `import sys
from jax._src import clusters
print(customized, end=" ")
if not clusters.ClusterEnv.known:
    sys.exit(print("none"))
env, = clusters.ClusterEnv.known
assert env.is_env_present()
print(env.get_coordinator_address(), env.get_coordinator_address(9, "7"), env.get_process_count(), env.get_process_id(), any("/j-1.e1" in p for p in sys.path))`)
		cmd.Env = spec.Env
		if c.path != "" {
			cmd.Env = append(cmd.Env, pythonPathEnvVar+"="+c.path)
		}
		if out, err := cmd.CombinedOutput(); err != nil || string(out) != c.want {
			t.Errorf("the JAX script returned %v and printed %q, want %q", err, out, c.want)
		}
	}
}

func TestImagePythonPathIsOverriddenOnlyForJAX(t *testing.T) {
	for _, c := range []struct {
		framework   pb.Framework
		image, want string
	}{
		{pb.Framework_FRAMEWORK_UNSPECIFIED, "", "PYTHONPATH=/tasks/j-1.e1.r0/python"},
		{pb.Framework_FRAMEWORK_UNSPECIFIED, "python:3.12", ""},
		{pb.Framework_FRAMEWORK_JAX, "python:3.12", "PYTHONPATH=/tasks/j-1.e1.r0/python"},
		{pb.Framework_FRAMEWORK_PYTORCH, "", "PYTHONPATH=/tasks/j-1.e1.r0/python"},
		{pb.Framework_FRAMEWORK_NONE, "", "PYTHONPATH=/tasks/j-1.e1.r0/python"},
	} {
		a, got := jobShape{1, 1}.lastTaskAssignment(c.framework), ""
		a.Role.Image = c.image
		for _, v := range (Site{TasksDir: "/tasks"}).buildEnv(a, 1) {
			if strings.HasPrefix(v, pythonPathEnvVar) {
				got = v
			}
		}
		if got != c.want {
			t.Errorf("framework %v in image %q gets the Python path %s, want %s", c.framework, c.image, got, c.want)
		}
	}
}

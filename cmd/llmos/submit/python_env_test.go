package submit

import (
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
)

// TestJobInheritsActiveVenvOrCondaEnvironment checks which environment variables a job inherits
// from shells with different active Python environments.
func TestJobInheritsActiveVenvOrCondaEnvironment(t *testing.T) {
	conda := t.TempDir()
	for path, text := range map[string]string{
		"etc/conda/activate.d/gdal.sh": "# sets\nif true; then\n  export GDAL_DATA=\"$CONDA_PREFIX/share/gdal\"\nfi\nexport HOME=/x PATH=/x RANK=1\n",
		"conda-meta/state":             `{"env_vars": {"STAGE": "test", "UNSET_SINCE": "1"}}`,
	} {
		if err := os.MkdirAll(filepath.Dir(filepath.Join(conda, path)), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(filepath.Join(conda, path), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	venv := map[string]string{"VIRTUAL_ENV": "/v", "VIRTUAL_ENV_PROMPT": "v", "PATH": "/home/me/bin:/v/bin:/usr/bin", "HOME": "/home/me", "SECRET": "1"}
	both := map[string]string{"VIRTUAL_ENV": "/v", "CONDA_PREFIX": conda, "CONDA_DEFAULT_ENV": "base", "PATH": "/v/bin:" + conda + "/bin:/usr/bin",
		"GDAL_DATA": "/gdal", "STAGE": "test", "HOME": "/home/me", "RANK": "7"}
	for _, c := range []struct {
		name  string
		shell map[string]string
		role  *pb.RoleSpec
		want  string // the role's resulting environment; * is the default PATH
	}{
		{"nothing active", map[string]string{"PATH": "/usr/bin"}, &pb.RoleSpec{}, ""},
		{"venv", venv, &pb.RoleSpec{}, "PATH=/v/bin:* VIRTUAL_ENV=/v VIRTUAL_ENV_PROMPT=v"},
		{"inherited, with another PATH", map[string]string{"VIRTUAL_ENV": "/v", "PATH": "/usr/bin"}, &pb.RoleSpec{}, ""},
		{"venv above conda", both, &pb.RoleSpec{}, "CONDA_DEFAULT_ENV=base CONDA_PREFIX=C GDAL_DATA=/gdal PATH=/v/bin:C/bin:* STAGE=test VIRTUAL_ENV=/v"},
		{"the role's values count more", both, &pb.RoleSpec{Env: map[string]string{"STAGE": "", "PATH": "/own:${PATH}:/last"}},
			"CONDA_DEFAULT_ENV=base CONDA_PREFIX=C GDAL_DATA=/gdal PATH=/own:/v/bin:C/bin:*:/last STAGE= VIRTUAL_ENV=/v"},
		{"a PATH of its own", venv, &pb.RoleSpec{Env: map[string]string{"PATH": "/own"}}, "PATH=/own"},
		{"an environment of its own", venv, &pb.RoleSpec{Env: map[string]string{"CONDA_PREFIX": "/own"}}, "CONDA_PREFIX=/own"},
		{"an image", venv, &pb.RoleSpec{Image: "busybox"}, ""},
		{"a name that would be a reference", map[string]string{"VIRTUAL_ENV": "/${RANK}", "PATH": "/${RANK}/bin"}, &pb.RoleSpec{}, ""},
	} {
		before := len(c.role.Env)
		said := DetectPythonEnv(func(name string) (string, bool) { v, set := c.shell[name]; return v, set }).ApplyToSpec(&pb.JobSpec{Roles: []*pb.RoleSpec{c.role}})
		var got []string
		for _, name := range slices.Sorted(maps.Keys(c.role.Env)) {
			got = append(got, name+"="+c.role.Env[name])
		}
		text := strings.NewReplacer(conda, "C", taskconventions.DefaultPath, "*").Replace(strings.Join(got, " "))
		if text != c.want || (said != "") != (len(c.role.Env) > before) {
			t.Errorf("%s: the inherited environment is %s with the notice %q, want %s and a notice only if it changed",
				c.name, text, said, c.want)
		}
	}
	said := DetectPythonEnv(func(name string) (string, bool) { v, set := both[name]; return v, set }).ApplyToSpec(&pb.JobSpec{Roles: []*pb.RoleSpec{{}}})
	if want := fmt.Sprintf("the tasks use your active virtual environment /v and conda environment %s", conda); said != want {
		t.Errorf("the notice about inherited environments is %q, want %q", said, want)
	}
}

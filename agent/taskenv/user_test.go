package taskenv

import (
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"

	pb "llmos/proto/llmos/v1"
)

// findNonRootAccount returns a non-root account of this host that has its own home directory.
func findNonRootAccount(t *testing.T) (name, uid, home string) {
	t.Helper()
	table, err := os.ReadFile("/etc/passwd")
	if err != nil {
		t.Fatal(err)
	}
	for line := range strings.Lines(string(table)) {
		fields := strings.Split(line, ":")
		if len(fields) < 7 || fields[2] == "0" {
			continue
		}
		if info, err := os.Stat(fields[5]); err == nil && info.IsDir() && strconv.Itoa(int(info.Sys().(*syscall.Stat_t).Uid)) == fields[2] {
			return fields[0], fields[2], fields[5]
		}
	}
	t.Skip("no account of this host has a home folder")
	return "", "", ""
}

// TestTaskGetsUnixHomeDirOnlyIfJobOwnerOwnsAccount checks that a task gets a Unix account's home directory
// only if the job's owner owns that account. Every other task gets a private home directory.
func TestTaskGetsUnixHomeDirOnlyIfJobOwnerOwnsAccount(t *testing.T) {
	name, uid, home := findNonRootAccount(t)
	s := Site{TasksDir: "/data/tasks"}
	private := "/data/tasks/j-1.e1.r0/work"
	for _, c := range []struct {
		what, user, agent, image string
		atHome                   bool
		want                     string
	}{
		{"by name", name, "", "", true, home},
		{"by number", uid, "", "", true, home},
		{"the agent's --user", "", name, "", true, home},
		{"somebody else's account", name, "", "", false, private},
		{"in a container", name, "", "python:3.12", true, private},
		{"root", "root", "", "", true, private},
		{"without a home folder", "nobody", "", "", true, private},
		{"unknown here", "nobody-here", "", "", true, private},
	} {
		s.TaskUser = c.agent
		a := &pb.Assignment{Task: &pb.Task{Id: "j-1.e1.r0"}, Role: &pb.RoleSpec{User: c.user, Image: c.image}, Standing: &pb.Standing{AtHome: c.atHome}}
		env := map[string]string{}
		for _, v := range s.buildEnv(a, 1) {
			k, value, _ := strings.Cut(v, "=")
			env[k] = value
		}
		if env["HOME"] != c.want || s.Workdir(a) != private {
			t.Errorf("%s: HOME is %s and the working directory is %s, want %s and %s", c.what, env["HOME"], s.Workdir(a), c.want, private)
		}
		a.Role.Env = map[string]string{"HOME": "/mine"}
		if i := strings.Join(s.buildEnv(a, 1), "\n"); !strings.Contains(i, "HOME=/mine\n") {
			t.Errorf("%s: the environment is %q, want the job's own HOME=/mine", c.what, i)
		}
	}
}

// TestHuggingFaceTokenIsReadFromAccountHome checks that a task that runs in its user's home
// directory finds the user's Hugging Face token there. Files that a killed task could leave behind
// stay in the task's directory.
func TestHuggingFaceTokenIsReadFromAccountHome(t *testing.T) {
	name, _, home := findNonRootAccount(t)
	s := Site{TasksDir: t.TempDir(), TaskUser: name}
	a := &pb.Assignment{Task: &pb.Task{Id: "j-1.e1.r0"}, Role: &pb.RoleSpec{}, Standing: &pb.Standing{AtHome: true}}
	dir := s.TaskDir("j-1.e1.r0")
	if err := os.Mkdir(dir, 0o755); err != nil {
		t.Fatal(err)
	}
	if err := os.Symlink("/cache", filepath.Join(dir, cacheLinkName)); err != nil {
		t.Fatal(err)
	}
	env := strings.Join(s.buildEnv(a, 1), "\n")
	for _, want := range []string{"HF_TOKEN_PATH=" + home + "/.cache/huggingface/token\n", "TORCH_EXTENSIONS_DIR=" + dir + "/work/.cache/torch_extensions\n"} {
		if !strings.Contains(env, want) {
			t.Errorf("the task environment is\n%s\nwant it to contain %q", env, want)
		}
	}
}

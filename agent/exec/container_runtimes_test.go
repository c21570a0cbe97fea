package exec

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"llmos/agent/exec/docker"
	"llmos/test/harness/rig"
)

// testRuntime is a real container runtime and a client that is connected to it.
type testRuntime struct {
	*rig.Engine
	client *docker.Client
}

// testRuntimes holds the running container runtimes by kind. It needs no lock, because the tests in
// this package do not run in parallel.
var testRuntimes = map[string]*testRuntime{}

// stopRuntimes stops and removes the runtimes in testRuntimes.
func stopRuntimes() {
	for _, e := range testRuntimes {
		if err := e.Remove(); err != nil {
			fmt.Fprintln(os.Stderr, "the tests' engine has left something:", err)
		}
	}
}

// forEachRuntime runs f as a subtest for each installed container runtime.
func forEachRuntime(t *testing.T, f func(t *testing.T, e *testRuntime)) {
	if testing.Short() {
		t.Skip("slow test; run make test-all")
	}
	for _, kind := range rig.EngineKinds {
		t.Run(kind, func(t *testing.T) {
			if reason := rig.EngineSkipReason(kind); reason != "" {
				t.Skip(reason)
			}
			e, err := getOrStartRuntime(kind)
			if err != nil {
				t.Fatal(err)
			}
			f(t, e)
		})
	}
}

func getOrStartRuntime(kind string) (*testRuntime, error) {
	if e := testRuntimes[kind]; e != nil {
		return e, nil
	}
	r, err := rig.StartEngine(context.Background(), kind)
	if err != nil {
		return nil, err
	}
	e := &testRuntime{Engine: r}
	if e.client, err = docker.Dial(context.Background(), r.Socket); err != nil {
		return nil, errors.Join(err, r.Remove())
	}
	testRuntimes[kind] = e
	return e, nil
}

// unprivilegedUserEnvVar is the environment variable that is set when the test reruns itself
// without root. Its value is "true" if the user has subordinate user IDs.
const unprivilegedUserEnvVar = "LLMOS_TEST_ORDINARY_USER"

// TestRootlessPodmanFilesBelongToAgentUser runs the driver and Podman as an unprivileged user. The
// files that a task writes must belong to that user.
func TestRootlessPodmanFilesBelongToAgentUser(t *testing.T) {
	if testing.Short() {
		t.Skip("slow test; run make test-all")
	}
	if has := os.Getenv(unprivilegedUserEnvVar); has != "" {
		checkRootlessFileOwnership(t, has == "true")
		return
	}
	if reason := rig.EngineSkipReason("podman"); reason != "" {
		t.Skip(reason)
	}
	user, has := findUnprivilegedUser(t)
	dir, err := os.MkdirTemp("", "u") // Podman rejects long paths.
	if err != nil {
		t.Fatal(err)
	}
	defer os.RemoveAll(dir)
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	program := filepath.Join(dir, "exec.test") // The test binary is copied here, so that the unprivileged user can read it.
	if out, err := exec.Command("sh", "-c", `cp "$1" "$2" && chown -R "$3" "$4"`, "sh", self, program, user.Uid, dir).CombinedOutput(); err != nil {
		t.Fatalf("copying the test binary for the unprivileged user failed: %v: %s", err, out)
	}
	// Use a PID namespace, so that Podman's leftover processes are killed when the command exits.
	as := func(command ...string) *exec.Cmd {
		return exec.Command("unshare", append([]string{"--pid", "--fork", "--kill-child", "--mount-proc", "setpriv", "--reuid", user.Uid, "--regid", user.Gid, "--clear-groups",
			"--inh-caps=-all"}, command...)...)
	}
	if out, err := as("unshare", "--user", "true").CombinedOutput(); err != nil {
		t.Skipf("users have no namespaces of their own here: %v: %s", err, out)
	}
	cmd := as(program, "-test.run=^"+t.Name()+"$", "-test.v")
	cmd.Dir = dir
	cmd.Env = []string{"PATH=" + os.Getenv("PATH"), "HOME=" + dir, "TMPDIR=" + dir, "XDG_RUNTIME_DIR=" + dir, fmt.Sprintf("%s=%t", unprivilegedUserEnvVar, has)}
	out, err := cmd.CombinedOutput()
	if err != nil || !strings.Contains(string(out), "--- PASS") {
		t.Errorf("rerunning the test as an unprivileged user returned %v, want a pass; output: %s", err, out)
	}
}

// findUnprivilegedUser returns a user who has subordinate user IDs, or the user nobody if there is
// none.
func findUnprivilegedUser(t *testing.T) (who *user.User, has bool) {
	var table []byte
	if _, err := exec.LookPath("newuidmap"); err == nil {
		table, _ = os.ReadFile("/etc/subuid")
	}
	for line := range strings.Lines(string(table)) {
		name, _, _ := strings.Cut(line, ":")
		if user, err := user.Lookup(name); err == nil && user.Uid != "0" {
			return user, true
		}
	}
	who, err := user.Lookup("nobody")
	if err != nil {
		t.Skip("this machine has no user without root's rights")
	}
	return who, false
}

func checkRootlessFileOwnership(t *testing.T, hasOthers bool) {
	r, err := rig.StartEngine(t.Context(), "podman")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(r.Stop)
	e := &testRuntime{Engine: r}
	if e.client, err = docker.Dial(t.Context(), r.Socket); err != nil {
		t.Fatal(err)
	}
	d := newContainerDriver(t, e)
	for image, want := range map[string]string{rig.EngineImage: "0\n", rig.EngineCustomImage: "54321\n"} {
		if image == rig.EngineCustomImage && !hasOthers {
			t.Log("an image with a user needs numbers for others: newuidmap (Debian: uidmap), and a user in /etc/subuid")
			continue
		}
		dir := newTaskDir(t, d)
		end := waitForTaskExit(t, startContainerTask(t, d, e, dir, `id -u; echo mine > `+HomeDir(dir)+`/f`, func(s *Spec) { s.Image = image }))
		var file unix.Stat_t
		err := unix.Stat(filepath.Join(HomeDir(dir), "f"), &file)
		if out := readTaskLog(t, dir); end.State != Succeeded || out != want || err != nil || int(file.Uid) != os.Geteuid() {
			t.Errorf("image %s: the task ended with %+v and printed %q, and UID %d owns its file (error %v); want success, %q and UID %d",
				image, end, out, file.Uid, err, want, os.Geteuid())
		}
	}
}

// startRegistry starts an image registry for the duration of the test. It skips the test if this
// host cannot run a registry.
func startRegistry(t *testing.T) *rig.Registry {
	t.Helper()
	if reason := rig.RegistrySkipReason(); reason != "" {
		t.Skip(reason)
	}
	registry, err := rig.StartRegistry(context.Background())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = registry.Remove() })
	return registry
}

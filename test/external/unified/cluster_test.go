package unified

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"

	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/fixture"
	"llmos/test/harness/rig"
	"llmos/test/harness/wait"
)

const (
	exportDir = "/srv/export" // the NFS server's directory, which root can read even during an outage
	mountDir  = "/mnt/nfs"    // the hard mount of exportDir, with root_squash

	member     = "ann" // the name of an llmos user and of that user's Unix account
	memberID   = 64101
	squashedID = 65534 // the user and group to which the NFS server maps root
)

// setUpHost starts the NFS server and creates the Unix accounts.
var setUpHost = sync.OnceValue(func() error {
	return errors.Join(
		runCommand("nfs-server", "setup"),
		runCommand("useradd", "--system", "train"),
		runCommand("useradd", "--create-home", "--uid", fmt.Sprint(memberID), "--gid", "users", member),
	)
})

func runCommand(name string, args ...string) error {
	cmd := exec.Command(name, args...)
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("%s: %w\n%s", cmd, err, out)
	}
	return nil
}

// nfsCluster is a cluster whose agent has its shared directory on NFS.
type nfsCluster struct {
	*fixture.Cluster
	sharedDir  string // on NFS, and writable for all users
	projectDir string // on NFS, and accessible only to the member
	localDir   string // not on NFS, and accessible only to the member
}

// startCluster starts a server and an agent with 4 GPUs, and logs the member in.
func startCluster(t *testing.T) *nfsCluster {
	t.Helper()
	if os.Getenv("LLMOS_TEST_EMULATED_HOST") == "" {
		t.Skip("needs the emulated host; run make e2e-nfs")
	}
	if err := setUpHost(); err != nil {
		t.Fatal(err)
	}
	c := &nfsCluster{
		sharedDir:  makeNFSDir(t, "shared", 0, "1777"),
		projectDir: makeNFSDir(t, "project", memberID, "700"),
		localDir:   filepath.Join("/srv", t.Name()),
	}
	if _, err := os.ReadDir(c.projectDir); !errors.Is(err, os.ErrPermission) {
		t.Fatalf("ReadDir(%q) as root returned %v, want a permission error from root_squash", c.projectDir, err)
	}
	makeDir(t, c.localDir, memberID, "700")
	c.Cluster = fixture.Start(t, rig.Config{
		Bin:         "/run/bin",
		Dir:         filepath.Join("/var/lib", t.Name()),
		Servers:     1,
		Agents:      1,
		Devices:     "4xH100-80GB",
		NoSharedDir: true,
		AgentArgs: func(int) []string {
			return []string{"--user", "train", "--shared-dir", c.sharedDir}
		},
	})
	token := c.MustRun("token", "create", "--for", member, "--role", "member", "--queue", "/", "--quiet")
	c.runAsMember("login", strings.TrimSpace(token), "--server", c.ServerAddrs())
	c.MustRun("user", "account", member, member)
	return c
}

func makeDir(t *testing.T, path string, owner int, mode string) {
	t.Helper()
	if err := runCommand("install", "-d", "-o", fmt.Sprint(owner), "-m", mode, path); err != nil {
		t.Fatal(err)
	}
}

// makeNFSDir creates a directory on the NFS server, and returns its path in the mount.
func makeNFSDir(t *testing.T, name string, owner int, mode string) string {
	t.Helper()
	path := filepath.Join(mountDir, t.Name(), name)
	makeDir(t, onServer(path), owner, mode)
	return path
}

// onServer converts a path in the mount to the path on the NFS server.
func onServer(path string) string {
	return exportDir + strings.TrimPrefix(path, mountDir)
}

// runAsMember runs an llmos command with the member's Unix account and credentials.
func (c *nfsCluster) runAsMember(args ...string) string {
	c.T.Helper()
	return c.runAsMemberIn(c.localDir, args...)
}

// runAsMemberIn is like runAsMember, with dir as the working directory.
func (c *nfsCluster) runAsMemberIn(dir string, args ...string) string {
	c.T.Helper()
	ctx, cancel := context.WithTimeout(c.Ctx, wait.Timeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, c.LLMOS(), args...)
	cmd.Dir = dir
	cmd.Env = []string{"PATH=" + os.Getenv("PATH"), "HOME=" + c.localDir, "USER=" + member}
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: memberID, Gid: memberID}}
	out, err := cmd.CombinedOutput()
	if err != nil {
		c.T.Fatalf("%s: %v\n%s\n%s", cmd, err, out, c.MustRun("ps", "-a"))
	}
	return string(out)
}

// submit submits a shell script as a job of the member.
func (c *nfsCluster) submit(job, workdir, script string, flags ...string) {
	c.T.Helper()
	args := []string{"run", "--name", job, "--workdir", workdir, "--cpu", "100m"}
	args = append(args, flags...)
	args = append(args, "--", "sh", "-ec", script)
	c.runAsMember(args...)
}

// waitForState waits until the job is in the given state.
func (c *nfsCluster) waitForState(job string, state pb.JobState) *pb.Job {
	c.T.Helper()
	ctx, cancel := context.WithTimeout(c.Ctx, wait.Timeout)
	defer cancel()
	limited := *c.Cluster
	limited.Ctx = ctx
	view := limited.WaitForJob(job, state.String(), func(v *pb.JobView) bool {
		return v.GetJob().GetState() == state
	})
	return view.GetJob()
}

// waitForSuccess waits until the job succeeds, and checks the number of its attempts.
func (c *nfsCluster) waitForSuccess(job string, attempts int) {
	c.T.Helper()
	ended := c.waitForState(job, pb.JobState_JOB_STATE_SUCCEEDED)
	if got := int(ended.GetEpoch()); got != attempts {
		c.T.Errorf("job %s had %d attempts, want %d", job, got, attempts)
	}
}

// checkFile checks on the NFS server that one file below dir has the name. The file must belong to
// the member and have the wanted content.
func (c *nfsCluster) checkFile(dir, name, want string) {
	c.T.Helper()
	found, err := exec.Command("find", onServer(dir), "-name", name).Output()
	c.Must(err)
	paths := strings.Fields(string(found))
	if len(paths) != 1 {
		c.T.Fatalf("found %q below %s, want one file named %s", paths, dir, name)
	}
	got, err := os.ReadFile(paths[0])
	c.Must(err)
	if string(got) != want {
		c.T.Errorf("%s contains %q, want %q", paths[0], got, want)
	}
	var stat syscall.Stat_t
	c.Must(syscall.Stat(paths[0], &stat))
	if stat.Uid != memberID {
		c.T.Errorf("%s belongs to user %d, want %d", paths[0], stat.Uid, memberID)
	}
}

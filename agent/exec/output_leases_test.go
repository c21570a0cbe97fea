package exec

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"testing"

	"llmos/agent/outputlease"
	"llmos/agent/taskfs"
	"llmos/proto/util/atomicfile"
	"llmos/test/harness/wait"
)

func TestShimHoldsOutputLeases(t *testing.T) {
	if testing.Short() {
		t.Skip("each renewal takes 5 seconds")
	}
	t.Parallel()
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	d := newTestDriver(t)
	dir := newTaskDir(t, d)
	mount := t.TempDir()
	must(os.Chmod(mount, 0o777))
	must(os.Chmod(filepath.Dir(mount), 0o755)) // the search for other leases uses absolute paths
	leases := filepath.Join(mount, taskfs.OutputStateDirName, "leases")
	var user *syscall.Credential
	owner := os.Geteuid()
	if owner == 0 {
		user = &syscall.Credential{Uid: nobodyID, Gid: nobodyID}
		owner = nobodyID
	}
	list := func(name string) {
		data, err := json.Marshal(map[int]outputlease.Lease{0: {Dir: ".", Name: name, Output: "out"}})
		must(errors.Join(err, atomicfile.Write(filepath.Join(dir, OutputLeasesFile), data, 0o600)))
	}
	waitForLease := func(name string) {
		t.Helper()
		want := filepath.Join(leases, name)
		wait.NoError(t, func() error {
			if got, _ := filepath.Glob(leases + "/*"); !slices.Equal(got, []string{want}) {
				return fmt.Errorf("the leases are %q, want only %s", got, name)
			}
			return nil
		})
		info, err := os.Stat(want)
		must(err)
		if got := taskfs.Owner(info); got != owner {
			t.Errorf("user %d wrote the lease, want user %d", got, owner)
		}
	}

	list("job-1-a")
	spec := shellSpec(dir, "exec sleep 600")
	spec.OutputScope = &outputlease.Scope{Access: taskfs.NewAccess(user, nil, nil), MountDir: mount, Workdir: "."}
	h := mustStartTask(t, d, dir, spec)
	waitForLease("job-1-a")
	list("job-2-b") // as in an in-place restart
	waitForLease("job-2-b")

	must(os.WriteFile(filepath.Join(leases, "next-1-c"), []byte("out/model\n"), 0o644))
	must(os.WriteFile(filepath.Join(leases, "other-1-d"), []byte("logs\n"), 0o644))
	must(os.WriteFile(filepath.Join(leases, "job-2-b.revoked"), nil, 0o644))
	want := "cannot use output out: " + outputlease.ErrRevoked.Error()
	if exit := waitForTaskExit(t, h); exit.State != Failed || exit.Reason != want {
		t.Errorf("the task ended as %s with the reason %q, want a failure with %q", exit.State, exit.Reason, want)
	}
	wait.NoError(t, func() error {
		_, err := os.Stat(filepath.Join(leases, "next-1-c.revoked"))
		return err
	})
	if _, err := os.Stat(filepath.Join(leases, "other-1-d.revoked")); err == nil {
		t.Error("the shim revoked the lease on another path")
	}
}

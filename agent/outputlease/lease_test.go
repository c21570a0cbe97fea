package outputlease

import (
	"context"
	"errors"
	"os"
	"path"
	"syscall"
	"testing"
	"time"

	"llmos/agent/taskfs"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func openView(t *testing.T, user *syscall.Credential, workdir string) View {
	access := taskfs.NewAccess(user, nil, nil)
	root, err := access.Root()
	must(t, err)
	t.Cleanup(func() { must(t, root.Close()) })
	return View{Access: access, Base: root, Workdir: workdir}
}

// tryAcquire returns nil if the job would have to wait.
func tryAcquire(t *testing.T, v View, job, output string) *Lease {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	lease, err := v.Acquire(ctx, Request{Output: output, Job: job, Epoch: 1, OnWait: cancel})
	if lease == nil && !errors.Is(err, context.Canceled) {
		t.Fatalf("job %s got no lease on %s: %v", job, output, err)
	}
	return lease
}

func TestOverlap(t *testing.T) {
	for _, c := range []struct {
		name, workdir, output  string
		bindSource, bindTarget string
		isFree                 bool
	}{
		{name: "same path", workdir: "p", output: "out"},
		{name: "linked workdir", workdir: "link", output: "out"},
		{name: "linked output", workdir: "q", output: "link"},
		{name: "missing subdirectory", workdir: "p", output: "out/new/model"},
		{name: "workdir in the output", workdir: "p/out/sub", output: "model"},
		{name: "parent", workdir: ".", output: "p"},
		{name: "mounted workdir", workdir: "q", output: "out", bindSource: "p", bindTarget: "q"},
		{name: "mounted output", workdir: "q", output: "out", bindSource: "p/out", bindTarget: "q/out"},
		{name: "sibling", workdir: "p", output: "out2", isFree: true},
		{name: "other workdir", workdir: "q", output: "out", isFree: true},
	} {
		t.Run(c.name, func(t *testing.T) {
			top := t.TempDir() + "/"
			must(t, os.MkdirAll(top+"p/out/sub", 0o755))
			must(t, os.MkdirAll(top+"q/out", 0o755))
			must(t, os.Symlink("p", top+"link"))
			must(t, os.Symlink(top+"p/out", top+"q/link"))
			if c.bindSource != "" {
				if err := syscall.Mount(top+c.bindSource, top+c.bindTarget, "", syscall.MS_BIND, ""); err != nil {
					t.Skip("cannot mount:", err)
				}
				t.Cleanup(func() { must(t, syscall.Unmount(top+c.bindTarget, syscall.MNT_DETACH)) })
			}
			views := []View{openView(t, nil, top+"p"), openView(t, nil, top+c.workdir)}
			outputs := []string{"out", c.output}
			for first, second := range []int{1, 0} {
				held := tryAcquire(t, views[first], "a", outputs[first])
				for job, want := range map[string]bool{"a": true, "b": c.isFree} {
					lease := tryAcquire(t, views[second], job, outputs[second])
					if got := lease != nil; got != want {
						t.Errorf("order %d: job %s acquired the output: %t, want %t", first, job, got, want)
					}
					if lease != nil {
						must(t, views[second].Release(*lease))
					}
				}
				must(t, views[first].Release(*held))
			}
		})
	}
}

func TestExpiredLeaseIsRevoked(t *testing.T) {
	v := openView(t, nil, t.TempDir())
	first := tryAcquire(t, v, "a", "out")
	must(t, os.RemoveAll(path.Join(v.Workdir, taskfs.OutputStateDirName)))
	must(t, v.Renew(*first))
	if tryAcquire(t, v, "b", "out") != nil || v.IsRevoked(*first) {
		t.Fatal("a renewed lease was taken over")
	}
	must(t, v.Base.SetModified(first.path(), time.Now().Add(-2*Duration).UnixNano()))
	second, err := v.Acquire(t.Context(), Request{Output: "out", Job: "b"})
	if err != nil || second == nil || !errors.Is(v.Renew(*first), ErrRevoked) {
		t.Fatal("an expired lease was not revoked")
	}
}

func TestRenewalFollowsNoLinkToAnotherDirectory(t *testing.T) {
	v := openView(t, nil, t.TempDir())
	lease := tryAcquire(t, v, "a", "out")
	state := path.Join(v.Workdir, taskfs.OutputStateDirName)
	elsewhere := t.TempDir()
	must(t, errors.Join(os.RemoveAll(state), os.Symlink(elsewhere, state)))
	err := v.Renew(*lease)
	if written, _ := os.ReadDir(elsewhere); err == nil || len(written) > 0 {
		t.Errorf("the renewal wrote %v with the error %v, want no file and an error", written, err)
	}
}

func TestLeasesOfSeveralUsers(t *testing.T) {
	top := t.TempDir()
	must(t, os.Chmod(path.Dir(top), 0o755))
	must(t, os.Chmod(top, 0o777|os.ModeSticky))
	must(t, os.Mkdir(top+"/private", 0o755))
	if os.Geteuid() != 0 || os.Chown(top+"/private", 1002, 1002) != nil {
		t.Skip("requires root")
	}
	alice := openView(t, &syscall.Credential{Uid: 1001, Gid: 1001}, top)
	bob := openView(t, &syscall.Credential{Uid: 1002, Gid: 1002}, top)
	tryAcquire(t, alice, "a", ".")
	if tryAcquire(t, bob, "b", "out") != nil {
		t.Error("two users have leases on the same output")
	}
	if tryAcquire(t, bob, "b", "private/out") == nil {
		t.Error("a user blocks a directory in which only another user can write")
	}
}

func TestOnlyReadOnlyOutputNeedsNoLease(t *testing.T) {
	var user *syscall.Credential
	if os.Geteuid() == 0 {
		user = &syscall.Credential{Uid: 65534, Gid: 65534}
	}
	top := t.TempDir()
	must(t, errors.Join(os.Chmod(path.Dir(top), 0o755), os.Mkdir(top+"/out", 0o755), os.WriteFile(top+"/out/model", nil, 0o444)))
	must(t, errors.Join(os.Chmod(top+"/out", 0o555), os.Chmod(top, 0o555)))
	t.Cleanup(func() { must(t, errors.Join(os.Chmod(top, 0o755), os.Chmod(top+"/out", 0o755))) })
	v := openView(t, user, top)
	request := Request{Output: "out", Job: "a"}
	if lease, err := v.Acquire(t.Context(), request); lease != nil || err != nil {
		t.Errorf("a read-only output has the lease %v and the error %v, want neither", lease, err)
	}
	must(t, os.Chmod(top+"/out/model", 0o666))
	if _, err := v.Acquire(t.Context(), request); !errors.Is(err, ErrNotReservable) {
		t.Errorf("an output with a writable file has the error %v, want %v", err, ErrNotReservable)
	}
}

package cgroup

import (
	"errors"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"
)

// createUnifiedCgroup creates a cgroup in this host's unified (v2) hierarchy.
func createUnifiedCgroup(t *testing.T) (cgroupDir string) {
	t.Helper()
	for _, mount := range []string{"/sys/fs/cgroup/unified", "/sys/fs/cgroup"} {
		var fs unix.Statfs_t
		if unix.Statfs(mount, &fs) != nil || fs.Type != unix.CGROUP2_SUPER_MAGIC {
			continue
		}
		dir, err := os.MkdirTemp(mount, "llmos-test-bpf-")
		if err != nil {
			break
		}
		t.Cleanup(func() { _ = os.Remove(dir) })
		return dir
	}
	t.Skip("no group of the unified hierarchy can be made here")
	return ""
}

// TestTrafficCounterCountsBytesPerCgroup checks that a process's network traffic is counted for its
// own cgroup and not for a sibling cgroup.
func TestTrafficCounterCountsBytesPerCgroup(t *testing.T) {
	if os.Getenv("LLMOS_TEST_SEND") != "" {
		sendTrafficTo(t, os.Getenv("LLMOS_TEST_SEND"))
		return
	}
	dir, other := createUnifiedCgroup(t), createUnifiedCgroup(t)
	counts, err := NewTrafficCounter()
	if errors.Is(err, unix.EPERM) || errors.Is(err, unix.ENOSYS) {
		t.Skip(err)
	}
	if err != nil {
		t.Fatal(err)
	}
	defer counts.Close()
	if in, out, err := counts.ReadBytes(dir); in != 0 || out != 0 || err != nil {
		t.Fatalf("ReadBytes() before any traffic = %d, %d, %v; want 0, 0, nil", in, out, err)
	}
	if _, _, err := counts.ReadBytes(other); err != nil {
		t.Fatal(err)
	}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	open, err := os.Open(dir)
	if err != nil {
		t.Fatal(err)
	}
	defer open.Close()
	sender := exec.Command(os.Args[0], "-test.run", "^TestTrafficCounterCountsBytesPerCgroup$")
	sender.Env = append(os.Environ(), "LLMOS_TEST_SEND="+l.Addr().String())
	sender.SysProcAttr = &syscall.SysProcAttr{UseCgroupFD: true, CgroupFD: int(open.Fd())}
	if err := sender.Start(); err != nil {
		t.Fatal(err)
	}
	c, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	if _, err := c.Write(make([]byte, responseBytes)); err != nil {
		t.Fatal(err)
	}
	if n, err := io.Copy(io.Discard, c); n != sendBytes || err != nil {
		t.Errorf("the test server received %d bytes, %v; want %d", n, err, sendBytes)
	}
	c.Close()
	if err := sender.Wait(); err != nil {
		t.Fatal(err)
	}
	in, out, err := counts.ReadBytes(dir)
	if err != nil || in < responseBytes || in > 2*responseBytes || out < sendBytes || out > sendBytes*5/4 {
		t.Errorf("ReadBytes() = %d in, %d out, %v; want about %d in and %d out", in, out, err, responseBytes, sendBytes)
	}
	if in, out, err := counts.ReadBytes(other); in != 0 || out != 0 || err != nil {
		t.Errorf("ReadBytes() for another cgroup = %d, %d, %v; want 0, 0, nil", in, out, err)
	}
	counts.Detach(dir)
	if len(counts.groups) != 1 {
		t.Errorf("the counter tracks %d cgroups after Detach(), want 1", len(counts.groups))
	}
	if _, _, err := counts.ReadBytes(filepath.Join(dir, "gone")); err == nil {
		t.Error("ReadBytes() succeeded for a missing cgroup, want an error")
	}
}

const sendBytes, responseBytes = 5 << 20, 1 << 20

// sendTrafficTo runs in the child process inside the cgroup, and sends data to addr.
func sendTrafficTo(t *testing.T, addr string) {
	c, err := net.Dial("tcp", addr)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	if _, err := io.ReadFull(c, make([]byte, responseBytes)); err != nil {
		t.Fatal(err)
	}
	if _, err := c.Write(make([]byte, sendBytes)); err != nil {
		t.Fatal(err)
	}
}

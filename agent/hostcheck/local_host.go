package hostcheck

import (
	"context"
	"net"
	"os"
	"os/exec"
	"os/user"
	"strconv"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"llmos/agent/device/nvidia"
	"llmos/agent/exec/processsetup"
	"llmos/agent/exec/sandbox"
	pb "llmos/proto/llmos/v1"
)

// Timeouts for external probes.
const (
	smiTimeout  = 30 * time.Second // with persistence mode off, eight GPUs take 10 s or more
	dialTimeout = 5 * time.Second
)

// LocalHost returns the Host for this machine.
func LocalHost() Host {
	return Host{Root: "/", Stat: statFile, Disk: diskSpace, Clock: clockSyncState, Landlock: sandbox.LandlockABI(),
		NoNamespaces: !sandbox.MountNamespacesSupported(), CurrentUser: currentUser(), LookupUser: lookupUser, SMI: runNvidiaSMI,
		ProbeNVIDIA: probeNVIDIA, Dial: probeTCP}
}

func statFile(path string) FilePermissions {
	info, err := os.Stat(path)
	if err != nil {
		return FilePermissions{}
	}
	f := FilePermissions{Mode: info.Mode(), Exists: true}
	if s, ok := info.Sys().(*syscall.Stat_t); ok {
		f.UID, f.GID = int(s.Uid), int(s.Gid)
	}
	return f
}

func diskSpace(path string) (free, all int64) {
	var s unix.Statfs_t
	if unix.Statfs(path, &s) != nil {
		return 0, 0
	}
	return int64(s.Bavail) * int64(s.Bsize), int64(s.Blocks) * int64(s.Bsize)
}

// clockSyncState reads the kernel's synchronization status, which NTP daemons maintain.
func clockSyncState() ClockState {
	var t unix.Timex
	state, err := unix.Adjtimex(&t)
	switch {
	case err != nil:
		return ClockUnknown
	case state == unix.TIME_ERROR:
		return ClockUnsynchronized
	}
	return ClockSynchronized
}

func currentUser() User {
	u, err := user.Current()
	if err != nil {
		return User{Name: strconv.Itoa(os.Geteuid()), UID: os.Geteuid()}
	}
	found, _ := resolveUserIDs(u)
	return found
}

func lookupUser(name string) (User, bool) {
	u, err := processsetup.LookupUser(name)
	if err != nil {
		return User{}, false
	}
	return resolveUserIDs(u)
}

func resolveUserIDs(u *user.User) (User, bool) {
	uid, err := strconv.Atoi(u.Uid)
	out := User{Name: u.Username, UID: uid}
	ids, _ := u.GroupIds() // on error, the UID and primary group are still usable
	for _, id := range append(ids, u.Gid) {
		if n, err := strconv.Atoi(id); err == nil {
			out.Groups = append(out.Groups, n)
		}
	}
	return out, err == nil
}

// runNvidiaSMI returns the output of "nvidia-smi -q -x", or nil on failure. After a timeout, it
// does not wait for the process to exit, because a broken driver can leave the process in
// uninterruptible sleep.
func runNvidiaSMI(ctx context.Context) []byte {
	ctx, cancel := context.WithTimeout(ctx, smiTimeout)
	defer cancel()
	output := make(chan []byte, 1)
	go func() {
		out, err := exec.CommandContext(ctx, "nvidia-smi", "-q", "-x").Output()
		if err != nil {
			out = nil
		}
		output <- out
	}()
	select {
	case out := <-output:
		return out
	case <-ctx.Done():
		return nil
	}
}

// probeNVIDIA queries NVML in a child process of this binary.
func probeNVIDIA(ctx context.Context) ([]*pb.Device, error) {
	self, err := os.Executable()
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, smiTimeout)
	defer cancel()
	return nvidia.ProbeOnce(ctx, self)
}

func probeTCP(ctx context.Context, addr string) error {
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	c, err := (&net.Dialer{}).DialContext(ctx, "tcp", addr)
	if err != nil {
		return err
	}
	return c.Close()
}

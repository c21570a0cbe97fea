package container

import (
	"context"
	"errors"
	"os"
	"strconv"
	"time"

	"golang.org/x/sys/unix"

	"llmos/agent/exec/docker"
)

// dialTimeout limits the time to connect to a container runtime, which normally responds
// immediately.
const dialTimeout = 30 * time.Second

// ErrNoRuntime means that no container runtime socket was found on this host.
var ErrNoRuntime = errors.New("no container runtime is running on this host")

// DetectedRuntime describes the host's Docker or Podman installation.
type DetectedRuntime struct {
	docker.RuntimeVersion
	Socket        string
	CDI           bool // a CDI file describes NVIDIA GPUs
	NVIDIARuntime bool // the NVIDIA runtime is registered
}

// DetectRuntime queries the version and GPU support of the host's container runtime. The named
// argument is the configured socket path, or "" to search the default paths.
func DetectRuntime(ctx context.Context, named string) (DetectedRuntime, error) {
	socket := docker.FindSocket(named)
	if socket == "" {
		return DetectedRuntime{}, ErrNoRuntime
	}
	e, err := docker.Dial(ctx, socket)
	if err != nil {
		return DetectedRuntime{Socket: socket}, err
	}
	defer e.Close()
	found := DetectedRuntime{RuntimeVersion: e.Version(), Socket: socket}
	info, err := e.Info(ctx)
	if err != nil {
		return found, nil // the runtime can still run tasks without GPUs
	}
	runtime := RuntimeInfo{Version: found.RuntimeVersion, Info: info}
	found.NVIDIARuntime, found.CDI = runtime.HasNVIDIARuntime(), runtime.HasCDI()
	return found, nil
}

// WatchRuntimeDisconnect returns a channel that is closed when the runtime at socket disconnects or
// ctx is done.
func WatchRuntimeDisconnect(ctx context.Context, socket string) (<-chan struct{}, error) {
	timed, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	e, err := docker.Dial(timed, socket)
	if err != nil {
		return nil, err
	}
	defer e.Close()
	return e.WatchDisconnect(ctx)
}

// RuntimeSocketFingerprint returns a string that changes when a runtime socket is created, replaced
// or removed. The named argument is the same as for DetectRuntime.
func RuntimeSocketFingerprint(named string) string { return docker.SocketFingerprint(named) }

// RuntimeSeesOwnMounts reports whether the host's container runtime, if there is one, runs in the mount
// namespace of this process. The named argument is the same as for DetectRuntime.
func RuntimeSeesOwnMounts(named string) bool {
	socket := docker.FindSocket(named)
	if socket == "" {
		return true // Apptainer runs as a child process
	}
	fd, err := unix.Socket(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
	if err != nil {
		return false
	}
	defer unix.Close(fd)
	if unix.Connect(fd, &unix.SockaddrUnix{Name: socket}) != nil {
		return false
	}
	peer, err := unix.GetsockoptUcred(fd, unix.SOL_SOCKET, unix.SO_PEERCRED)
	if err != nil || peer.Uid != 0 {
		return false
	}
	own, err := os.Readlink("/proc/thread-self/ns/mnt")
	if err != nil {
		return false
	}
	other, err := os.Readlink("/proc/" + strconv.Itoa(int(peer.Pid)) + "/ns/mnt")
	return err == nil && other == own
}

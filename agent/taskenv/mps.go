package taskenv

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"llmos/agent/exec"
	"llmos/agent/reconcile"
	pb "llmos/proto/llmos/v1"
)

const (
	mpsPipeDirEnvVar       = "CUDA_MPS_PIPE_DIRECTORY"
	defaultMPSPipeDir      = "/tmp/nvidia-mps" // default pipe directory of the MPS control daemon
	mpsControlPipe         = "control"         // name of the control daemon's pipe in the pipe directory
	mpsMemoryLimitEnvVar   = "CUDA_MPS_PINNED_DEVICE_MEM_LIMIT"
	mpsThreadPercentEnvVar = "CUDA_MPS_ACTIVE_THREAD_PERCENTAGE"
	mebibyte               = 1 << 20
	milliPerPercent        = 10
)

// IsFractionalGrant reports whether g covers only part of its device. capacity is the device's
// memory in bytes, or 0 if unknown.
func IsFractionalGrant(g *pb.DeviceGrant, capacity int64) bool {
	return g.GetShareMilli() > 0 && g.GetShareMilli() < reconcile.WholeDeviceMilli ||
		g.GetMemoryBytes() > 0 && g.GetMemoryBytes() < capacity
}

// FindMPSPipeDir returns the pipe directory of the CUDA Multi-Process Service (MPS), from the
// agent's environment or the default. It returns "" if the directory has no control pipe.
func FindMPSPipeDir() string {
	dir := os.Getenv(mpsPipeDirEnvVar)
	if dir == "" {
		dir = defaultMPSPipeDir
	}
	if _, err := os.Lstat(filepath.Join(dir, mpsControlPipe)); err != nil {
		return ""
	}
	return dir
}

// mpsPipeDirForTask returns the MPS pipe directory if the task has a fractional device and runs as
// the MPS user. avoid is true if the task could access the directory but must not use it.
//
// An MPS server serves one user at a time. Other users' tasks wait until all of that user's clients
// exit, which never happens for a service (NVIDIA Multi-Process Service, "Provisioning Sequence").
// MPS is therefore reserved for the default task user, and the directory is closed to everyone
// else. A process that cannot open the directory runs without MPS (nvidia-cuda-mps-control(1)).
// Root can still open it, which is why avoid exists.
func (s Site) mpsPipeDirForTask(a *pb.Assignment) (dir string, avoid bool) {
	devices := a.GetAllocation().GetDevices()
	if s.MPSPipeDir == nil || len(devices) == 0 {
		return "", false
	}
	if dir = s.MPSPipeDir(); dir == "" {
		return "", false
	}
	uid, _, err := s.OwnerIDs(a)
	own, _, ownErr := s.OwnerIDs(nil)
	if err != nil || ownErr != nil {
		return "", false
	}
	if own < 0 {
		own = os.Geteuid()
	}
	if uid < 0 {
		uid = os.Geteuid()
	}
	ours := secureMPSDir(dir, own)
	if uid != own || !ours || a.GetIsolatedQueue() != "" { // MPS needs the host's /tmp and /dev/shm
		return "", uid == 0
	}
	if !slices.ContainsFunc(devices, func(g *pb.DeviceGrant) bool { return IsFractionalGrant(g, s.DeviceMemory(g.GetDeviceId())) }) {
		return "", false
	}
	return dir, false
}

// mpsSharedDirs returns the directories that the task must share with the MPS server.
func (s Site) mpsSharedDirs(a *pb.Assignment) []string {
	if dir, _ := s.mpsPipeDirForTask(a); dir != "" {
		return []string{dir, "/dev/shm"}
	}
	return nil
}

// secureMPSDir restricts dir to uid if the agent runs as root, and reports whether the control
// daemon there can be trusted. Any user can create the default directory and would then receive
// other users' work. It operates on a file descriptor, so the directory cannot be swapped between
// the check and the change.
func secureMPSDir(dir string, uid int) bool {
	fd, err := unix.Open(dir, unix.O_RDONLY|unix.O_DIRECTORY|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0)
	if err != nil {
		return false
	}
	defer unix.Close(fd)
	var dirStat, control unix.Stat_t
	trusted := func(st unix.Stat_t) bool { return st.Uid == 0 || int(st.Uid) == os.Geteuid() || int(st.Uid) == uid }
	if unix.Fstat(fd, &dirStat) != nil || unix.Fstatat(fd, mpsControlPipe, &control, unix.AT_SYMLINK_NOFOLLOW) != nil || !trusted(dirStat) || !trusted(control) {
		return false
	}
	if os.Geteuid() != 0 || int(dirStat.Uid) == uid && dirStat.Mode&0o077 == 0 {
		return true
	}
	return unix.Fchmod(fd, 0o700) == nil && unix.Fchown(fd, uid, -1) == nil
}

// setMPSEnv sets the MPS limits for the task's fractional devices: the memory of each device, by
// its position in the task's device list, and the share of multiprocessors. Whole devices are not
// limited. The limits apply per process (NVIDIA Multi-Process Service, "Environment Variables"), so
// the agent still enforces the task's total.
//
// A task that must avoid the host's MPS gets a private pipe directory, where it may start its own
// MPS.
func (s Site) setMPSEnv(a *pb.Assignment, set func(name, value string)) {
	dir, avoid := s.mpsPipeDirForTask(a)
	if dir == "" {
		if _, own := a.GetRole().GetEnv()[mpsPipeDirEnvVar]; avoid && !own {
			set(mpsPipeDirEnvVar, filepath.Join(exec.TempDir(s.shortPathIfLinked(s.TaskDir(a.GetTask().GetId()))), filepath.Base(defaultMPSPipeDir)))
		}
		return
	}
	var limits []string
	share := int32(0)
	for i, g := range a.GetAllocation().GetDevices() {
		if !IsFractionalGrant(g, s.DeviceMemory(g.GetDeviceId())) {
			continue
		}
		share = max(share, g.GetShareMilli())
		if mib := g.GetMemoryBytes() / mebibyte; mib > 0 {
			limits = append(limits, fmt.Sprintf("%d=%dM", i, mib))
		}
	}
	set(mpsPipeDirEnvVar, dir)
	if len(limits) > 0 {
		set(mpsMemoryLimitEnvVar, strings.Join(limits, ","))
	}
	if share > 0 && share < reconcile.WholeDeviceMilli {
		set(mpsThreadPercentEnvVar, strconv.Itoa(int(share+milliPerPercent-1)/milliPerPercent))
	}
}

// DeviceMemory returns the memory of a device in bytes, or 0 if it is unknown.
func (s Site) DeviceMemory(deviceID string) int64 {
	if s.Device == nil {
		return 0
	}
	return s.Device(deviceID).GetMemoryBytes()
}

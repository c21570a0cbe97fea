package ray

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"llmos/proto/taskconventions"
)

// This file builds the `ray start` command of a node.

// Ray's rules for the size of the object store (ray/_private/ray_constants.py in Ray 2.61). Ray
// applies them to the memory of the host, and llmos to the memory of the task.
const (
	storeShareEnvVar  = "RAY_DEFAULT_OBJECT_STORE_MEMORY_PROPORTION"
	defaultStoreShare = 0.3
	minStoreBytes     = 75 << 20
	maxStoreBytes     = 200e9
	maxDiskStoreBytes = 10e9 // a larger object store must fit in /dev/shm
)

// A Unix socket path has at most 107 bytes (unix(7)), and Ray creates sockets below its directory.
const maxTempDirBytes = 107 - len("/session_2026-12-21_20-10-43_123456_4194304/sockets/plasma_store")

// findRay returns the path of the ray command. All processes of a Ray cluster need the same Python
// and Ray versions, so a ray in the directory of the job's program takes precedence over PATH.
func findRay(program string) (string, error) {
	if strings.Contains(program, "/") {
		if path, err := exec.LookPath(filepath.Dir(program) + "/ray"); err == nil {
			return path, nil
		}
	}
	if path, err := exec.LookPath("ray"); err == nil || errors.Is(err, exec.ErrDot) {
		return filepath.Abs(path)
	}
	where, remedy := "on this node", `add "ray[default]" to the job's dependencies, or submit the job from a Python environment that includes Ray`
	if image := os.Getenv("LLMOS_IMAGE"); image != "" {
		where, remedy = "in image "+image, `use an image that includes "ray[default]"`
	}
	return "", fmt.Errorf("ray was not found in PATH (%s) %s; %s", os.Getenv("PATH"), where, remedy)
}

// makeTempDir creates Ray's directory for a rank. The ranks on one node share TMPDIR.
func makeTempDir(rank int) (string, error) {
	dir, err := filepath.Abs(filepath.Join(os.TempDir(), fmt.Sprint("ray", rank)))
	if err != nil {
		return "", err
	}
	if excess := len(dir) - maxTempDirBytes; excess > 0 {
		return "", fmt.Errorf("TMPDIR (%s) is too long for Ray's Unix sockets; set TMPDIR in the job's env to a path of at most %d bytes", os.TempDir(), len(os.TempDir())-excess)
	}
	return dir, os.MkdirAll(dir, 0o700)
}

// startArgs returns the arguments of `ray start`. sharedMemory is the free space in /dev/shm.
func (n Node) startArgs(rank int, tempDir string, sharedMemory int64) ([]string, error) {
	port := func(name string) string { return strconv.Itoa(n.Ports[name]) }
	args := []string{"start", "--address=" + n.Head}
	if rank == 0 {
		args = []string{"start", "--head", "--port=" + port(taskconventions.RayPort),
			"--dashboard-port=" + port(taskconventions.RayDashboardPort), "--ray-client-server-port=" + port(taskconventions.RayClientPort)}
	}
	args = append(args, "--node-ip-address="+n.Host, "--temp-dir="+tempDir,
		"--node-manager-port="+port(taskconventions.RayNodePort), "--dashboard-agent-listen-port="+port(taskconventions.RayAgentPort),
		"--min-worker-port=0", "--max-worker-port=0", // the kernel selects the ports of Ray's worker processes
		"--num-cpus="+strconv.Itoa(n.CPUs), "--num-gpus="+strconv.Itoa(n.GPUs))
	if n.MemoryBytes == 0 {
		return args, nil
	}
	store, err := objectStoreBytes(n.MemoryBytes, sharedMemory)
	if err != nil {
		return nil, err
	}
	return append(args, fmt.Sprint("--object-store-memory=", store), fmt.Sprint("--memory=", n.MemoryBytes-store)), nil
}

// metricsPortEnv returns the variables for the ports that `ray start` has no flags for.
func (n Node) metricsPortEnv() []string {
	return []string{
		"DASHBOARD_METRIC_PORT=" + strconv.Itoa(n.Ports[taskconventions.RayDashboardMetricsPort]),
		"AUTOSCALER_METRIC_PORT=" + strconv.Itoa(n.Ports[taskconventions.RayAutoscalerMetricsPort]),
	}
}

// objectStoreBytes returns the part of a task's memory that Ray's object store gets.
func objectStoreBytes(memory, sharedMemory int64) (int64, error) {
	share := defaultStoreShare
	if text := os.Getenv(storeShareEnvVar); text != "" {
		var err error
		if share, err = strconv.ParseFloat(text, 64); err != nil || !(share > 0 && share < 1) {
			return 0, fmt.Errorf("%s is %q; set it to a number between 0 and 1, such as 0.5", storeShareEnvVar, text)
		}
	}
	limit := min(maxStoreBytes, max(maxDiskStoreBytes, sharedMemory/100*95))
	store := max(minStoreBytes, min(limit, int64(float64(memory)*share)))
	if store >= memory {
		return 0, fmt.Errorf("the task has %d MiB of memory, which is too little for Ray; request at least 2Gi", memory>>20)
	}
	return store, nil
}

// availableSharedMemory returns the free space in /dev/shm, or 0 if there is no such directory.
func availableSharedMemory() int64 {
	var fs unix.Statfs_t
	if unix.Statfs("/dev/shm", &fs) != nil {
		return 0
	}
	return int64(fs.Bavail) * int64(fs.Bsize)
}

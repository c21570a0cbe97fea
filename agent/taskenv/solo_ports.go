package taskenv

import (
	"errors"
	"hash/fnv"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"sync"

	"golang.org/x/sys/unix"

	"llmos/agent/exec"
	"llmos/proto/taskconventions"
)

// Ports for single-task attempts are above Linux's default ephemeral range (32768 to 60999, see
// ip_local_port_range), where IANA registers no services.
const (
	minSoloPort = 61000
	maxSoloPort = 65535
)

// soloBlockSize counts a rendezvous port and the ports that stay unassigned after it.
const soloBlockSize = 1 + taskconventions.PortsAfterRendezvous

// SoloPortAllocator allocates a rendezvous port to each task that is the only task of its attempt.
// The ledger does not track these ports, because no other task connects to them.
//
// An allocated port had no listener and stays reserved for the task's lifetime, even before the
// task listens. A symlink from the port number to the task ID preserves the reservation across
// agent restarts. An abstract Unix socket per port makes the reservation visible to other agents on
// the host.
type SoloPortAllocator struct {
	// Directory of the reservation symlinks, and parent of the task directories.
	linkDir, tasksDir    string
	minPort, maxPort     int // inclusive range to allocate from
	ledgerMin, ledgerMax int // inclusive range that the ledger allocates, which is skipped

	mu             sync.Mutex
	claims         map[int]portClaim // nil until the symlinks have been loaded
	sweepThreshold int               // number of claims at which the claims of ended tasks are released
}

type portClaim struct {
	task   string
	lockFD int // abstract socket that excludes other agents; 0 if not held
}

// NewSoloPortAllocator returns an allocator that stores reservations in linkDir. tasks is the
// parent of the task directories. Ports from ledgerMin to ledgerMax are never allocated.
func NewSoloPortAllocator(linkDir, tasks string, ledgerMin, ledgerMax int) *SoloPortAllocator {
	return &SoloPortAllocator{linkDir: linkDir, tasksDir: tasks, minPort: minSoloPort, maxPort: maxSoloPort, ledgerMin: ledgerMin, ledgerMax: ledgerMax}
}

// Allocate reserves a port for a task, whose directory must exist. It returns 0 if no port is free.
//
// The range is divided into blocks, and a task gets the first port of a block. The other ports of
// the block are allocated only after all blocks are in use, starting at the ends of the blocks. If
// probeBlock is true, Allocate also prefers a block in which no other program uses a port.
func (a *SoloPortAllocator) Allocate(task string, probeBlock bool) int {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.loadAndSweepClaims()
	h := fnv.New32a()
	_, _ = h.Write([]byte(task))
	blocks := (a.maxPort-a.minPort)/soloBlockSize + 1
	start := int(h.Sum32() % uint32(blocks)) // a per-task offset reduces collisions
	// Round 0 requires a whole block. Round 1 accepts the first port of any block.
	for round := range soloBlockSize + 1 {
		offset := (soloBlockSize + 1 - max(round, 1)) % soloBlockSize
		for i := range blocks {
			port := a.minPort + (start+i)%blocks*soloBlockSize + offset
			if !a.isUnclaimed(port) || round == 0 && !a.isBlockUnused(port, probeBlock) {
				continue
			}
			if a.tryClaim(port, task) && isPortFree(port) {
				a.writeOwnerLink(port, task)
				return port
			}
			a.releasePort(port)
		}
	}
	return 0
}

// isUnclaimed reports whether port may be allocated and belongs to no live task of this agent. It
// releases the claim of an ended task.
func (a *SoloPortAllocator) isUnclaimed(port int) bool {
	if port > a.maxPort || a.ledgerMin <= port && port <= a.ledgerMax {
		return false
	}
	if old, there := a.claims[port]; there && !a.hasTaskEnded(old.task) {
		return false
	}
	a.releasePort(port)
	return true
}

// isBlockUnused reports whether the ports after first are unclaimed and, if probe is true, free.
func (a *SoloPortAllocator) isBlockUnused(first int, probe bool) bool {
	for port := first + 1; port < first+soloBlockSize; port++ {
		if !a.isUnclaimed(port) || probe && !isPortFree(port) {
			return false
		}
	}
	return true
}

// writeOwnerLink persists a port reservation for the next agent process. It creates the symlink in
// the task directory and renames it, because ext4 allocates inodes slowly in a directory with high
// churn; see datadir.SpreadSubdirs.
func (a *SoloPortAllocator) writeOwnerLink(port int, task string) {
	tmpPath := filepath.Join(a.tasksDir, task, "port")
	if os.Symlink(task, tmpPath) != nil || os.Rename(tmpPath, a.ownerLinkPath(port)) != nil {
		// The task directories may be on a different file system.
		_ = os.Symlink(task, a.ownerLinkPath(port))
	}
}

// loadAndSweepClaims loads the persisted reservations on first use and occasionally releases those
// of ended tasks.
func (a *SoloPortAllocator) loadAndSweepClaims() {
	if a.claims == nil {
		a.claims = map[int]portClaim{}
		_ = os.Mkdir(a.linkDir, 0o700)
		links, _ := os.ReadDir(a.linkDir)
		for _, l := range links {
			task, err := os.Readlink(filepath.Join(a.linkDir, l.Name()))
			if port, perr := strconv.Atoi(l.Name()); err == nil && perr == nil && !a.tryClaim(port, task) {
				// Another agent has claimed the port in the meantime.
				a.claims[port] = portClaim{task: task}
			}
		}
	}
	if len(a.claims) >= a.sweepThreshold {
		a.releaseEndedLocked()
	}
}

// ReleaseEnded releases the ports of all tasks that have ended, and closes their sockets.
func (a *SoloPortAllocator) ReleaseEnded() {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.releaseEndedLocked()
}

func (a *SoloPortAllocator) releaseEndedLocked() {
	const few = 64
	for port, of := range a.claims {
		if a.hasTaskEnded(of.task) {
			a.releasePort(port)
		}
	}
	a.sweepThreshold = 2*len(a.claims) + few
}

// tryClaim reserves port for task. It returns false if another agent on this host has reserved the
// port.
func (a *SoloPortAllocator) tryClaim(port int, task string) bool {
	name, err := newBoundSocket(unix.AF_UNIX, unix.SOCK_DGRAM, &unix.SockaddrUnix{Name: "@llmos-port-" + strconv.Itoa(port)})
	if err != nil {
		return false
	}
	a.claims[port] = portClaim{task, name}
	return true
}

func (a *SoloPortAllocator) releasePort(port int) {
	if old, there := a.claims[port]; there {
		if old.lockFD != 0 {
			_ = unix.Close(old.lockFD)
		}
		_ = os.Remove(a.ownerLinkPath(port))
		delete(a.claims, port)
	}
}

func (a *SoloPortAllocator) ownerLinkPath(port int) string {
	return filepath.Join(a.linkDir, strconv.Itoa(port))
}

// hasTaskEnded reports whether the task has exited or its directory is gone.
func (a *SoloPortAllocator) hasTaskEnded(task string) bool {
	dir := filepath.Join(a.tasksDir, task)
	if _, err := os.Stat(dir); errors.Is(err, fs.ErrNotExist) {
		return true
	}
	return exec.HasExited(dir)
}

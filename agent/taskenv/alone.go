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
)

// The ports for tasks alone lie above those that Linux takes for outgoing connections (32768 to 60999, unless
// ip_local_port_range says otherwise) and where IANA registers nothing.
const (
	aloneMin = 61000
	aloneMax = 65535
)

// Alone gives every task that is alone in its attempt a port of its own, on which it meets itself. The ledger
// knows nothing of them: nobody else connects there, so nobody else has to be told.
//
// A port is one that nobody listens on and that no other task has, for as long as that task lives and whether it listens
// yet or not. Links in a folder, named after the port and leading to the task's name, let the next run of the
// agent know them. Agents that share a host see each other's by an abstract socket for each port.
type Alone struct {
	folder, tasks    string // of the links, and of the tasks' directories
	from, to         int    // of the ports, inclusive
	notFrom, notUpTo int    // those that the ledger gives, inclusive

	mu    sync.Mutex
	given map[int]given // nil until the links have been read
	sweep int           // how many there are when those of ended tasks are looked for
}

type given struct {
	task string
	name int // the socket that says so to other agents; 0: it has none
}

// NewAlone makes what gives the ports. folder keeps them, tasks has the directories of this node's tasks; the
// ports from notFrom to notUpTo are the ledger's.
func NewAlone(folder, tasks string, notFrom, notUpTo int) *Alone {
	return &Alone{folder: folder, tasks: tasks, from: aloneMin, to: aloneMax, notFrom: notFrom, notUpTo: notUpTo}
}

// Port gives the port of a task, whose directory is there; 0 when all are taken.
func (a *Alone) Port(task string) int {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.recall()
	h := fnv.New32a()
	_, _ = h.Write([]byte(task))
	size := a.to - a.from + 1
	for i := range size { // from another place for each task, so that few look at the same ports
		port := a.from + (int(h.Sum32()%uint32(size))+i)%size
		if a.notFrom <= port && port <= a.notUpTo {
			continue
		}
		if old, there := a.given[port]; there && !a.ended(old.task) {
			continue
		}
		a.takeBack(port)
		if a.give(port, task) && free(port) {
			a.note(port, task)
			return port
		}
		a.takeBack(port)
	}
	return 0
}

// note makes the link without which the next run of the agent does not know whose a port is. It is made in the task's directory
// and moved, for where many come and go ext4 looks long for an inode; see datadir.Apart.
func (a *Alone) note(port int, task string) {
	fresh := filepath.Join(a.tasks, task, "port")
	if os.Symlink(task, fresh) != nil || os.Rename(fresh, a.link(port)) != nil {
		_ = os.Symlink(task, a.link(port)) // the tasks have a file system of their own
	}
}

// recall reads what earlier runs of the agent have given, and forgets from time to time what ended tasks had.
func (a *Alone) recall() {
	const few = 64
	if a.given == nil {
		a.given = map[int]given{}
		_ = os.Mkdir(a.folder, 0o700)
		links, _ := os.ReadDir(a.folder)
		for _, l := range links {
			task, err := os.Readlink(filepath.Join(a.folder, l.Name()))
			if port, perr := strconv.Atoi(l.Name()); err == nil && perr == nil && !a.give(port, task) {
				a.given[port] = given{task: task} // another agent has taken it meanwhile
			}
		}
	}
	if len(a.given) < a.sweep {
		return
	}
	for port, of := range a.given {
		if a.ended(of.task) {
			a.takeBack(port)
		}
	}
	a.sweep = 2*len(a.given) + few
}

// give notes whose a port is; false: another agent of this host has given it.
func (a *Alone) give(port int, task string) bool {
	name, err := bound(unix.AF_UNIX, unix.SOCK_DGRAM, &unix.SockaddrUnix{Name: "@llmos-port-" + strconv.Itoa(port)})
	if err != nil {
		return false
	}
	a.given[port] = given{task, name}
	return true
}

func (a *Alone) takeBack(port int) {
	if old, there := a.given[port]; there {
		if old.name != 0 {
			_ = unix.Close(old.name)
		}
		_ = os.Remove(a.link(port))
		delete(a.given, port)
	}
}

func (a *Alone) link(port int) string { return filepath.Join(a.folder, strconv.Itoa(port)) }

// ended reports whether a task is known to need its port no more.
func (a *Alone) ended(task string) bool {
	dir := filepath.Join(a.tasks, task)
	if _, err := os.Stat(dir); errors.Is(err, fs.ErrNotExist) {
		return true
	}
	return exec.HasEnded(dir)
}

// free reports whether nobody on this host listens on a port.
func free(port int) bool {
	fd, err := bound(unix.AF_INET6, unix.SOCK_STREAM, &unix.SockaddrInet6{Port: port}) // of IPv4 too
	if errors.Is(err, unix.EAFNOSUPPORT) || errors.Is(err, unix.EADDRNOTAVAIL) {
		fd, err = bound(unix.AF_INET, unix.SOCK_STREAM, &unix.SockaddrInet4{Port: port})
	}
	if err != nil {
		return false
	}
	defer unix.Close(fd)
	return unix.Listen(fd, 1) == nil
}

// bound gives a socket with an address. Package net would make twenty objects more, for each of a sweep's tasks.
func bound(family, kind int, addr unix.Sockaddr) (int, error) {
	fd, err := unix.Socket(family, kind|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return 0, err
	}
	if family == unix.AF_INET6 {
		err = unix.SetsockoptInt(fd, unix.IPPROTO_IPV6, unix.IPV6_V6ONLY, 0)
	}
	if err == nil && kind == unix.SOCK_STREAM { // a connection that has ended does not keep its port
		err = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_REUSEADDR, 1)
	}
	if err == nil {
		err = unix.Bind(fd, addr)
	}
	if err != nil {
		_ = unix.Close(fd)
		return 0, err
	}
	return fd, nil
}

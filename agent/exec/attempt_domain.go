package exec

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	osexec "os/exec"
	"sync"

	"golang.org/x/sys/unix"

	"llmos/agent/exec/cgroup"
	"llmos/agent/exec/sandbox"
)

// This file puts the tasks of one attempt into one Landlock domain, so that they can access each
// other's processes. A process can only inherit a domain. The Driver therefore keeps one thread in
// the domain of each attempt with several local tasks, and starts their shims from that thread.

// shimForTask returns a shim that can run the task in dir, and records in spec what the shim has
// inherited.
func (d *Driver) shimForTask(dir string, spec *Spec) (*shimConn, error) {
	runsInDaemon := spec.UsesContainerRuntime()
	spec.InPIDNamespace = d.usesPIDNamespaces && spec.isSandboxed() && !runsInDaemon
	switch {
	case !spec.HasLocalPeers:
		return d.poolFor(*spec).Get()
	case spec.InPIDNamespace:
		return d.spawnShim(roleMember, func(cmd *osexec.Cmd) error { return d.startInAttemptNamespace(spec.AttemptDir, cmd) })
	}
	box := newTaskSandbox(dir, *spec)
	if !box.needsDomain {
		return d.pool.Get()
	}
	view, err := box.view.Open()
	for _, f := range view {
		defer f.Close()
	}
	if err != nil && !errors.Is(err, sandbox.ErrNoMountNamespace) { // the shim handles that error
		return nil, fmt.Errorf("set up the task's sandbox: %w", err)
	}
	spec.InAttemptDomain, spec.InheritsView = true, err == nil
	attemptDir := spec.AttemptDir
	return d.spawnShim("", func(cmd *osexec.Cmd) error {
		cmd.ExtraFiles = view
		return d.domains.startShim(dir, attemptDir, cmd)
	})
}

// attemptDomains holds the threads that are in attempts' Landlock domains. The zero value is ready
// to use, and is safe for concurrent use.
type attemptDomains struct {
	mu      sync.Mutex
	threads map[string]chan<- func() // by attempt directory; closing the channel ends the thread
}

// startShim starts the shim for the task in dir in the domain of the attempt with the given
// directory, and creates the domain if necessary. It also ends the threads of attempts whose
// directories have been removed.
func (a *attemptDomains) startShim(dir, attemptDir string, cmd *osexec.Cmd) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	work := a.threads[attemptDir]
	if work == nil {
		if startThroughPeer(dir, attemptDir, cmd) {
			return nil
		}
		for dir, other := range a.threads {
			if _, err := os.Lstat(dir); errors.Is(err, fs.ErrNotExist) {
				close(other)
				delete(a.threads, dir)
			}
		}
		var err error
		if work, err = startDomainThread(); err != nil {
			return fmt.Errorf("create the attempt's Landlock domain: %w", err)
		}
		if a.threads == nil {
			a.threads = map[string]chan<- func(){}
		}
		a.threads[attemptDir] = work
	}
	started := make(chan error)
	work <- func() { started <- startChildShim(cmd) }
	return <-started
}

// close ends all threads. The shims stay in their domains.
func (a *attemptDomains) close() {
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, work := range a.threads {
		close(work)
	}
	a.threads = nil
}

// startDomainThread starts a thread in a new Landlock domain. The thread calls the functions that
// it receives until the channel is closed.
func startDomainThread() (chan<- func(), error) {
	work, entered := make(chan func()), make(chan error)
	go cgroup.RunOffMainThread(func() {
		err := unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0)
		if err == nil {
			err = sandbox.EnterDomain()
		}
		if entered <- err; err != nil {
			return
		}
		for f := range work {
			f()
		}
	})
	return work, <-entered
}

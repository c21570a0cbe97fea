package childproc

import (
	"os/exec"
	"runtime"
	"sync"
	"syscall"
)

// forkThread returns a channel whose functions run on the permanent thread. The first call starts
// the thread.
var forkThread = sync.OnceValue(func() chan<- func() {
	calls := make(chan func())
	go func() {
		runtime.LockOSThread() // never unlocked, so no other goroutine can end the thread
		for call := range calls {
			call()
		}
	}()
	return calls
})

// Start is like cmd.Start, but the kernel kills the child when this process exits. The child gets
// its own process group, so terminal signals do not reach the child.
//
// The child inherits no state of the calling thread, such as its namespaces. Calls run one at a
// time, so cmd.Path and cmd.Dir must not be paths that a job chooses: a hung mount would block all
// later calls.
func Start(cmd *exec.Cmd) error {
	if cmd.SysProcAttr == nil {
		cmd.SysProcAttr = &syscall.SysProcAttr{}
	}
	cmd.SysProcAttr.Setpgid = true
	cmd.SysProcAttr.Pdeathsig = syscall.SIGKILL
	result := make(chan error, 1)
	forkThread() <- func() { result <- cmd.Start() }
	return <-result
}

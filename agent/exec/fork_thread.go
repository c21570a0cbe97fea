package exec

import (
	"os"
	"syscall"

	"golang.org/x/sys/unix"

	"llmos/agent/exec/cgroup"
	"llmos/proto/taskconventions"
	"llmos/proto/util/oomscore"
)

// forkThread is a dedicated OS thread from which the shim forks a task. Only this thread joins the
// task's v1 cgroups and sets no_new_privs. The thread lives as long as the task, because the kernel
// kills the task when the forking thread exits (PR_SET_PDEATHSIG). The task therefore dies with the
// shim.
type forkThread struct {
	group    *cgroup.Group
	work     chan func()
	ready    chan struct{}
	done     chan struct{} // closed to make the thread exit
	oomScore int           // OOM score adjustment of forked processes
}

// newForkThread starts the thread, which calls group to create a cgroup and then joins the cgroup.
// The setup runs in the background, and ready is closed when the setup is complete.
func newForkThread(group func() *cgroup.Group) *forkThread {
	f := &forkThread{work: make(chan func()), ready: make(chan struct{}), done: make(chan struct{})}
	go cgroup.RunOffMainThread(func() {
		f.group = group()
		f.group.AddCurrentThread()
		cgroup.ResetTimerSlack()
		_ = unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0)
		close(f.ready)
		for {
			select {
			case fn := <-f.work:
				fn()
			case <-f.done:
				return
			}
		}
	})
	return f
}

// call runs fn on the fork thread and waits for fn to return. It does nothing if the thread has
// exited.
func (f *forkThread) call(fn func()) {
	done := make(chan struct{})
	select {
	case f.work <- func() { fn(); close(done) }:
		<-done
	case <-f.done:
	}
}

// startTask forks the task into the cgroup, in a new session. The fork thread stays in the task's
// sandbox, so later exec commands start in the same sandbox.
func (f *forkThread) startTask(l *launchConfig, stdout, stderr *os.File) (pid int, err error) {
	<-f.ready
	null, err := os.OpenFile(os.DevNull, os.O_RDWR, 0)
	if err != nil {
		return 0, err
	}
	defer null.Close()
	f.call(func() {
		cgroup.SetThreadAffinity(l.cpus)
		if err = l.sandbox.enter(l.credential); err != nil {
			return
		}
		if l.findProgram != nil {
			if startErr := l.findProgram(l); startErr != nil {
				err = startErr
				return
			}
		}
		pid, err = f.fork(*l, []*os.File{null, stdout, stderr}, false)
	})
	return pid, err
}

// startExec forks an exec command. The fork thread has left the task's cgroup by then, and rejoins
// the cgroup for the fork. If terminal is true, files[0] becomes the controlling terminal.
func (f *forkThread) startExec(l launchConfig, files []*os.File, terminal bool) (pid int, err error) {
	f.call(func() {
		f.group.AddCurrentThread()
		defer f.group.RemoveCurrentThread()
		pid, err = f.fork(l, files, terminal)
	})
	return pid, err
}

// fork starts a process in the task's cgroup. It must be called on the fork thread.
func (f *forkThread) fork(l launchConfig, files []*os.File, terminal bool) (pid int, err error) {
	if l.apptainer != nil {
		l.argv, l.env = l.apptainer.Argv(), l.apptainer.Environment([]string{"PATH=" + os.Getenv("PATH"), taskDirEnvPrefix + l.dir})
	}
	chownPipes(files, l.credential)
	if mask, _ := taskconventions.ParseUmask(l.umask); mask != taskconventions.DefaultUmask {
		// If a seccomp filter denies the call, the shim's other threads have the umask until the fork has ended.
		_ = unix.Unshare(unix.CLONE_FS)
		unix.Umask(mask)
		defer unix.Umask(taskconventions.DefaultUmask)
	}
	forkExec := func(l launchConfig, files []*os.File) (pid int, err error) {
		attr := &syscall.ProcAttr{Dir: l.workdir, Env: l.env}
		attr.Sys = &syscall.SysProcAttr{Setsid: true, Setctty: terminal, Credential: l.credential, Pdeathsig: syscall.SIGKILL}
		for _, file := range files {
			attr.Files = append(attr.Files, file.Fd())
		}
		oomscore.StartKillable(f.oomScore, func() { pid, err = cgroup.ForkExecInGroup(f.group.Dir, l.path, l.argv, attr) })
		return pid, err
	}
	if l.image != nil {
		return l.image.start(l, files, forkExec)
	}
	return forkExec(l, files)
}

// chownPipes makes user the owner of the pipes among files. A process opens /dev/stdout and
// /proc/PID/fd/1 like files, and only the owner of a pipe may do that.
func chownPipes(files []*os.File, user *syscall.Credential) {
	if user == nil {
		return
	}
	for _, f := range files {
		var st unix.Stat_t
		if fd := int(f.Fd()); unix.Fstat(fd, &st) == nil && st.Mode&unix.S_IFMT == unix.S_IFIFO {
			_ = unix.Fchown(fd, int(user.Uid), int(user.Gid)) // the inherited descriptors work regardless
		}
	}
}

// leaveCgroup moves the fork thread out of the task's cgroups, so that the cgroups contain only the
// task and can be removed later.
func (f *forkThread) leaveCgroup() {
	<-f.ready
	f.call(f.group.RemoveCurrentThread)
}

// replaceForNextTask ends the thread and removes the cgroup, like destroy. It returns a new
// forkThread for the shim's next task, in a cgroup with the given name.
func (f *forkThread) replaceForNextTask(name string) *forkThread {
	f.leaveCgroup()
	close(f.done)
	return newForkThread(func() *cgroup.Group { return f.group.ReplaceWithSibling(name) })
}

// destroy removes the cgroup and ends the thread, which discards the thread's restrictions.
func (f *forkThread) destroy() {
	f.leaveCgroup()
	f.group.Remove()
	close(f.done)
}

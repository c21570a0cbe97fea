package exec

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	osexec "os/exec"
	"runtime"
	"slices"
	"strconv"
	"syscall"

	"golang.org/x/sys/unix"

	"llmos/agent/exec/cgroup"
	"llmos/agent/exec/processsetup"
	"llmos/agent/exec/sandbox"
)

// The shim starts each program of an imported image through a new copy of its own binary. That process has none of the
// shim's open directories, to which a working directory or a program in /proc/self/fd would otherwise lead.

const enterImageFlag = "enter-image"

// The descriptors that follow stdin, stdout and stderr.
const (
	namespaceFD = 3 + iota
	requestFD   // the enterRequest
	failureFD   // gets an enterFailure, or is closed when the program starts
	programFD
)

type enterRequest struct {
	Command, Env         []string
	Workdir, Image, Node string
	User                 syscall.Credential

	isInWorkdir bool
}

type enterFailure struct {
	Code   int
	Reason string
}

// start calls fork with the program and the files that enter the image, and waits until the command of l runs.
func (t *imageTask) start(l launchConfig, stdio []*os.File, fork func(launchConfig, []*os.File) (int, error)) (int, error) {
	request := enterRequest{Command: l.argv, Env: l.env, Workdir: l.workdir, Image: l.imageName, Node: l.sandbox.nodeName}
	if l.credential != nil {
		request.User = *l.credential
	}
	requestFile, err := writeMemoryFile(request)
	if err != nil {
		return 0, err
	}
	defer requestFile.Close()
	failures, failureEnd, err := os.Pipe()
	if err != nil {
		return 0, err
	}
	defer failures.Close()
	l.path = "/proc/self/fd/" + strconv.Itoa(programFD)
	l.argv = []string{os.Args[0], os.Args[1], "-" + enterImageFlag}
	l.env = []string{cgroup.SingleProcEnv, taskDirEnvPrefix + l.dir}
	l.workdir = "/"
	l.credential = nil
	pid, err := fork(l, slices.Concat(stdio, []*os.File{t.namespace, requestFile, failureEnd, t.program}))
	_ = failureEnd.Close()
	if err != nil {
		return 0, newStartError(ExitCannotStart, "cannot enter image %s on node %s: %v", request.Image, request.Node, err)
	}
	var failure enterFailure
	if json.NewDecoder(failures).Decode(&failure) != nil {
		return pid, nil
	}
	_, _ = unix.Wait4(pid, nil, 0, nil)
	return 0, &startError{code: failure.Code, reason: failure.Reason}
}

func writeMemoryFile(value any) (*os.File, error) {
	fd, err := unix.MemfdCreate("request", unix.MFD_CLOEXEC)
	if err != nil {
		return nil, err
	}
	file := os.NewFile(uintptr(fd), "request")
	if err = json.NewEncoder(file).Encode(value); err == nil {
		_, err = file.Seek(0, io.SeekStart)
	}
	if err != nil {
		_ = file.Close()
	}
	return file, err
}

// enterImage is the main function of the process that imageTask.start forks. It returns only if the command cannot start.
func enterImage() int {
	runtime.LockOSThread()
	for fd := namespaceFD; fd <= programFD; fd++ {
		unix.CloseOnExec(fd)
	}
	var r enterRequest
	request := os.NewFile(requestFD, "request")
	err := json.NewDecoder(request).Decode(&r)
	_ = request.Close()
	if err == nil {
		err = r.restrictSelf()
	}
	failure := enterFailure{ExitCannotStart, fmt.Sprintf("cannot enter image %s on node %s: %v", r.Image, r.Node, err)}
	if err == nil {
		failure = r.execute()
	}
	_ = json.NewEncoder(os.NewFile(failureFD, "failure")).Encode(failure) // the shim also sees the exit code
	return failure.Code
}

func (r *enterRequest) restrictSelf() error {
	if err := sandbox.EnterNamespace(namespaceFD); err != nil {
		return err
	}
	_ = unix.Close(namespaceFD)
	_ = unix.Close(programFD)
	if hasUnifiedCgroupMount() {
		if err := unix.Unshare(unix.CLONE_NEWCGROUP); err != nil {
			return err
		}
	}
	if err := sandbox.LimitCapabilities(); err != nil {
		return err
	}
	r.enterImageWorkdir()
	var groups []int
	for _, group := range r.User.Groups {
		groups = append(groups, int(group))
	}
	if err := syscall.Setgroups(groups); err != nil {
		return err
	}
	if err := syscall.Setgid(int(r.User.Gid)); err != nil {
		return err
	}
	if err := syscall.Setuid(int(r.User.Uid)); err != nil {
		return err
	}
	if err := unix.Prctl(unix.PR_SET_PDEATHSIG, uintptr(unix.SIGKILL), 0, 0, 0); err != nil { // a change of IDs has cleared it
		return err
	}
	return sandbox.ApplySeccomp(false)
}

// enterImageWorkdir enters the working directory as root, as Docker does, unless the path leads to a mount.
func (r *enterRequest) enterImageWorkdir() {
	how := unix.OpenHow{Flags: unix.O_PATH | unix.O_DIRECTORY | unix.O_CLOEXEC, Resolve: unix.RESOLVE_NO_XDEV}
	if fd, err := unix.Openat2(unix.AT_FDCWD, r.Workdir, &how); err == nil {
		r.isInWorkdir = unix.Fchdir(fd) == nil
		_ = unix.Close(fd)
	}
}

func (r *enterRequest) execute() enterFailure {
	_ = os.MkdirAll(r.Workdir, 0o755) // a mount can cover the directory that the shim has created
	if err := unix.Chdir(r.Workdir); err != nil && !r.isInWorkdir {
		const message = "cannot access working directory %s in image %s on node %s as user %d: %v"
		return enterFailure{ExitCannotStart, fmt.Sprintf(message, r.Workdir, r.Image, r.Node, r.User.Uid, err)}
	}
	name := r.Command[0]
	searchPath := processsetup.Getenv(r.Env, "PATH")
	_ = os.Setenv("PATH", searchPath)
	path, err := osexec.LookPath(name)
	if errors.Is(err, osexec.ErrNotFound) || errors.Is(err, fs.ErrNotExist) {
		const message = "command %q was not found in image %s on node %s (PATH=%s)"
		return enterFailure{exitNotFound, fmt.Sprintf(message, name, r.Image, r.Node, searchPath)}
	}
	if err == nil || errors.Is(err, osexec.ErrDot) {
		err = unix.Exec(path, r.Command, r.Env)
	}
	if err == unix.ENOEXEC { // like execvp, which the init process of a container calls
		err = unix.Exec("/bin/sh", slices.Concat([]string{"/bin/sh", path}, r.Command[1:]), r.Env)
	}
	if err == unix.ENOENT {
		const message = "command %q on node %s needs an interpreter or a C library that image %s lacks"
		return enterFailure{exitNotFound, fmt.Sprintf(message, name, r.Node, r.Image)}
	}
	const message = "command %q is not executable in image %s on node %s: %v"
	return enterFailure{exitNotExecutable, fmt.Sprintf(message, name, r.Image, r.Node, err)}
}

package exec

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"llmos/agent/exec/container"
	"llmos/agent/exec/sandbox"
	"llmos/agent/exec/starterror"
	"llmos/agent/taskfs"
)

// startError describes why a task could not be started, with the exit code to record.
type startError struct {
	code      int
	reason    string
	blameless bool // the job is not at fault
}

func (e *startError) Error() string { return e.reason }

// newStartError returns a startError with a formatted reason. The result is blameless if any error
// in args is not the job's fault.
func newStartError(code int, format string, args ...any) *startError {
	e := &startError{code: code, reason: fmt.Sprintf(format, args...)}
	for _, arg := range args {
		if err, ok := arg.(error); ok && starterror.Classify(err).Source != starterror.Job {
			e.blameless = true
		}
	}
	return e
}

// launchConfig holds the parameters for forking a task. The parameters are validated in advance,
// because a failed fork reports only an errno.
type launchConfig struct {
	path       string // path of the executable
	notice     string // optional message for the task log
	argv, env  []string
	workdir    string
	credential *syscall.Credential // nil to run as the shim's user
	dir        string              // the task directory
	sandbox    taskSandbox
	cpus       []int  // CPU affinity; empty means all CPUs
	umask      string // see Spec.Umask

	apptainer *container.ApptainerCommand // nil unless the task runs in Apptainer
	image     *imageTask                  // nil unless the task runs an imported image
	imageName string
	// If set, path is unknown until the fork thread has entered the sandbox and called this function.
	findProgram func(*launchConfig) *startError

	access *taskfs.Access // set only by prepareLaunch
}

// prepareLaunch creates the task's directories and validates the spec against the node.
func prepareLaunch(dir string, spec Spec) (launchConfig, *startError) {
	credential, startErr := taskCredential(spec)
	if startErr != nil {
		return launchConfig{}, startErr
	}
	private := privateDirs(dir, spec)
	if spec.Workdir == "" || spec.Image != "" {
		private = append(private, checkpointPathDirs(HomeDir(dir), spec.CheckpointDir)...)
	}
	if startErr := createPrivateDirs(private, spec, credential); startErr != nil {
		return launchConfig{}, startErr
	}
	access := taskFileAccess(dir, spec)
	l, startErr := newLaunchConfig(dir, spec, access, len(spec.overlays()) > 0 || spec.mountsVolumes())
	l.access = access
	return l, startErr
}

// accessInSandbox returns the task's file access for the fork thread, whose mount namespace hides the
// other tasks.
func accessInSandbox(spec Spec) *taskfs.Access {
	return taskfs.NewAccess(spec.Account.Credential(), nil, nil)
}

// newLaunchConfig looks up the working directory and the program of a task or of an exec command.
// It changes no files. With needsSandbox, the program may exist only in the task's mount namespace, so
// the result has findProgram instead of a path.
func newLaunchConfig(dir string, spec Spec, access *taskfs.Access, needsSandbox bool) (launchConfig, *startError) {
	if spec.Imported != nil {
		return newImageLaunchConfig(dir, spec), nil
	}
	files, err := access.Root()
	if err != nil {
		return launchConfig{}, newStartError(ExitCannotStart, "the task was not started on node %s: %v", spec.NodeName, starterror.Wrap(starterror.Node, false, err))
	}
	defer files.Close()
	if spec.ApptainerPath != "" {
		return newApptainerLaunchConfig(files, dir, spec)
	}
	l := launchConfig{argv: spec.Command, env: spec.Env, workdir: spec.Workdir, dir: dir, sandbox: newTaskSandbox(dir, spec), cpus: spec.CPUs}
	l.umask = spec.Umask
	if len(spec.Command) == 0 || spec.Command[0] == "" {
		return l, newStartError(ExitCannotStart, "the task has no command")
	}
	l.credential = spec.Account.Credential()
	if l.workdir == "" {
		l.workdir = HomeDir(dir)
	} else if !needsSandbox || !spec.mountsVolumes() { // a mounted volume exists only in the sandbox
		if startErr := checkWorkdir(files, dir, l.sandbox.view, spec); startErr != nil {
			return l, startErr
		}
	}
	if needsSandbox {
		l.findProgram = func(l *launchConfig) *startError {
			found, startErr := newLaunchConfig(dir, spec, accessInSandbox(spec), false)
			l.path, l.notice, l.workdir = found.path, found.notice, found.workdir
			return startErr
		}
		return l, nil
	}
	found, startErr := resolveCommand(files, dir, l.workdir, spec)
	if startErr != nil {
		return l, newStartError(startErr.Code, "%s", startErr.Reason)
	}
	l.path, l.notice = found.Path, found.Warning
	if spec.HasStableWorkdir {
		l.workdir = StableWorkdir
	}
	return l, nil
}

// privateDirs returns the task's temporary and home directories, and the default checkpoint
// directory if the spec requests that directory.
func privateDirs(dir string, spec Spec) []string {
	dirs := []string{TempDir(dir), HomeDir(dir)}
	if spec.CreateCheckpointDir {
		dirs = append(dirs, DefaultCheckpointDir(dir))
	}
	return dirs
}

// checkpointPathDirs returns the directories from below workdir down to the relative checkpoint
// path, outermost first. Call it only for the task's private working directory. Elsewhere, the shim
// could create directories that the task's user is not permitted to create.
func checkpointPathDirs(workdir, path string) (dirs []string) {
	if path == "" || !filepath.IsLocal(path) {
		return nil
	}
	for path = filepath.Clean(path); path != "."; path = filepath.Dir(path) {
		dirs = append(dirs, filepath.Join(workdir, path))
	}
	slices.Reverse(dirs)
	return dirs
}

// createPrivateDirs creates dirs. If credential is not nil, it makes the task's user the owner of
// dirs, spec.OwnedPaths, spec.MemoryTierDir and the files of spec.Volumes.
func createPrivateDirs(dirs []string, spec Spec, credential *syscall.Credential) *startError {
	for _, p := range dirs {
		err := mkdirPrivate(dirs, p)
		if errors.Is(err, fs.ErrExist) {
			var info fs.FileInfo
			to, _ := os.Readlink(p)
			if info, err = os.Lstat(p); err == nil && !info.IsDir() && (to == "" || to != spec.MemoryTierDir && to != spec.AttemptTempDir) {
				return newStartError(ExitCannotStart, "%s on node %s is not a private directory of the task", p, spec.NodeName)
			}
		}
		if err != nil {
			return newStartError(ExitCannotStart, "cannot create a directory for the task on node %s: %v%s", spec.NodeName, err, diskFullHint(err))
		}
	}
	if credential == nil {
		return chownVolumesToRoot(spec)
	}
	for _, p := range slices.Concat(dirs, spec.OwnedPaths, []string{spec.MemoryTierDir}) {
		if err := chownPrivate(dirs, p, credential); err != nil && p != "" {
			return newStartError(ExitCannotStart, "cannot change the owner of %s to user %s on node %s: %v", p, spec.User, spec.NodeName, err)
		}
	}
	return chownVolumes(spec, credential)
}

// checkWorkdir returns an error unless spec.Workdir is a directory that the task can reach. It also
// rejects the agent's directories for a task without a sandbox.
func checkWorkdir(files *taskfs.Dir, dir string, view sandbox.View, spec Spec) *startError {
	workdir := spec.Workdir
	real, info, err := files.Resolve(workdir)
	isHidden := errors.Is(err, taskfs.ErrHidden)
	isOwn := func() bool { // can block on the shared directory
		return !isHidden && (isWithinDir(real, dir) || spec.isInVolume(real) || spec.JobDir != "" && isWithinDir(real, spec.JobDir))
	}
	switch {
	case spec.HiddenDir != "" && isWithinDir(real, spec.HiddenDir) && !isOwn():
		return newStartError(ExitCannotStart, "working directory %s resolves to %s on node %s, which is private to the agent", workdir, real, spec.NodeName)
	case isHidden && view.Conceals(real) != "":
		return newStartError(ExitCannotStart, "working directory %s is not available on node %s, because the task sandbox hides that part of %s; choose another working directory", workdir, spec.NodeName, view.Conceals(real))
	case isHidden && view.Conceals(real+"/entry") != "":
		return nil // the sandbox hides only the directory's entries
	case errors.Is(err, fs.ErrNotExist):
		return newStartError(ExitCannotStart, "working directory %s does not exist on node %s", workdir, spec.NodeName)
	case err != nil:
		return newStartError(ExitCannotStart, "cannot access working directory %s on node %s as %s: %v", workdir, spec.NodeName, userDisplayName(spec.User), errors.Unwrap(err))
	case !info.IsDir():
		return newStartError(ExitCannotStart, "working directory %s on node %s is not a directory", workdir, spec.NodeName)
	}
	return nil
}

// isWithinDir reports whether path is dir or is below dir. Symbolic links are resolved in dir, but
// not in path.
func isWithinDir(path, dir string) bool {
	if real, err := filepath.EvalSymlinks(dir); err == nil {
		dir = real
	}
	return path == dir || strings.HasPrefix(path, dir+"/")
}

// diskFullHint returns advice to append to an ENOSPC or EDQUOT error, and "" for other errors.
func diskFullHint(err error) string {
	if errors.Is(err, unix.ENOSPC) || errors.Is(err, unix.EDQUOT) {
		return " (free some space in the agent's data directory)"
	}
	return ""
}

// taskCredential returns the credential of the task's user, or nil if the task runs as the shim's
// user.
func taskCredential(spec Spec) (*syscall.Credential, *startError) {
	switch {
	case spec.User != "" && spec.Account == nil: // never fall back to root because the lookup is missing
		return nil, newStartError(ExitCannotStart, "the account of user %q was not resolved on node %s", spec.User, spec.NodeName)
	case spec.Account != nil && spec.Account.Error != "":
		return nil, newStartError(ExitCannotStart, "%s", spec.Account.Error)
	}
	return spec.Account.Credential(), nil
}

// forkStartError converts the errno of a failed fork or exec to a user-facing start error.
func forkStartError(err error, spec Spec, l launchConfig) *startError {
	if startErr, ok := errors.AsType[*startError](err); ok {
		return startErr
	}
	if l.apptainer != nil {
		return newStartError(ExitCannotStart, "%s, which runs image %s, could not be started on node %s: %v", l.path, spec.Image, spec.NodeName, err)
	}
	name := spec.Command[0]
	switch {
	case errors.Is(err, unix.ENOENT):
		return newStartError(exitNotFound, "command %q on node %s requires an interpreter that does not exist (see the first line of %s)", name, spec.NodeName, l.path)
	case errors.Is(err, unix.ENOEXEC):
		return newStartError(exitNotExecutable, "command %q on node %s is not a valid executable for this machine; a script must start with #!", name, spec.NodeName)
	case errors.Is(err, unix.EACCES) || errors.Is(err, unix.EPERM):
		return newStartError(exitNotExecutable, "cannot run command %q in working directory %s on node %s as %s: %v", name, l.workdir, spec.NodeName, userDisplayName(spec.User), err)
	case errors.Is(err, unix.E2BIG):
		return newStartError(exitNotExecutable, "the arguments and environment of command %q exceed the kernel's size limit on node %s", name, spec.NodeName)
	}
	return newStartError(ExitCannotStart, "command %q could not be started on node %s: %v", name, spec.NodeName, err)
}

// userDisplayName returns a phrase such as "user ann" for use in messages.
func userDisplayName(name string) string {
	if name == "" {
		return "the agent's user"
	}
	return "user " + name
}

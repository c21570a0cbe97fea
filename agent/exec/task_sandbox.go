package exec

import (
	"errors"
	"os"
	"path/filepath"
	"syscall"

	"llmos/agent/exec/sandbox"
)

// taskSandbox holds the restrictions that the fork thread applies to itself before it forks a task.
// See "Task sandbox" in DESIGN.md.
type taskSandbox struct {
	view            sandbox.View // empty if the task uses the host's mounts
	inheritsView    bool         // the Driver has created the mount namespace
	needsDomain     bool         // the task runs in a Landlock domain
	inheritsDomain  bool         // the shim is already in the domain
	fallbackDir     string       // directory that Landlock blocks if no mount namespace is possible
	confined        bool         // apply the seccomp filter
	allowNamespaces bool         // the seccomp filter permits namespaces and mounts
	nodeName        string
}

// newTaskSandbox returns the sandbox of the task in dir.
func newTaskSandbox(dir string, spec Spec) taskSandbox {
	if spec.Imported != nil { // the image has its own mount namespace, and enterImage applies the seccomp filter
		return taskSandbox{needsDomain: !spec.InPIDNamespace, inheritsDomain: spec.InAttemptDomain, nodeName: spec.NodeName}
	}
	mounts := spec.ApptainerPath != "" || spec.NestsContainers
	b := taskSandbox{inheritsView: spec.InheritsView, inheritsDomain: spec.InAttemptDomain, confined: spec.Confined,
		allowNamespaces: mounts || spec.HiddenDir == "", nodeName: spec.NodeName}
	if spec.isSandboxed() {
		b.view.Hidden = append([]string{spec.HiddenDir}, spec.OtherHiddenDirs...)
		b.view.Detached = spec.DetachedMount
		b.view.TasksDir = filepath.Dir(dir)
		b.needsDomain = !spec.InPIDNamespace && (sandbox.LandlockScopesSupported() || !mounts && sandbox.LandlockSupported())
		if !mounts {
			b.fallbackDir = spec.HiddenDir
		}
	}
	if spec.Isolation.Tag != 0 {
		b.view.Replaced = map[string]string{"/tmp": spec.AttemptTempDir, "/dev/shm": spec.Isolation.SharedMemDir}
		if spec.HidesFUSE && !mounts { // an administrator's task has no seccomp filter
			b.view.Replaced["/dev/fuse"] = os.DevNull
		}
	}
	if spec.hasStablePaths() && spec.ApptainerPath == "" { // Apptainer mounts the directory itself
		b.view.Alias = sandbox.Alias{Source: dir, Target: StableTaskDir}
	}
	b.view.User = spec.Account.Credential()
	b.view.Overlays = append(spec.overlays(), spec.volumeOverlays(dir)...)
	if b.view.Restricts() {
		b.view.Visible = append([]string{dir, spec.JobDir, spec.CacheDir, spec.Secrets.Dir, spec.AttemptTempDir}, spec.VisiblePaths...)
	}
	return b
}

func (s taskSandbox) hasView() bool { return s.view.Restricts() || s.hasFixedPaths() }

func (s taskSandbox) hasFixedPaths() bool {
	return s.view.Alias.Target != "" || len(s.view.Overlays) > 0
}

// enter restricts the calling thread, which must be locked and have no_new_privs set. The order
// matters: Landlock and seccomp can forbid mounting.
func (s taskSandbox) enter(user *syscall.Credential) error {
	err := s.enterView(user)
	if err == nil && s.needsDomain && !s.inheritsDomain {
		err = sandbox.EnterDomain()
	}
	if err == nil && s.confined {
		err = sandbox.ApplySeccomp(s.allowNamespaces)
	}
	if err != nil {
		startErr := newStartError(ExitCannotStart, "the task was not started, because its sandbox could not be set up on node %s: %v", s.nodeName, err)
		startErr.blameless = true
		return startErr
	}
	return nil
}

func (s taskSandbox) enterView(user *syscall.Credential) error {
	switch {
	case s.inheritsView:
		return sandbox.EnterInheritedView()
	case !s.hasView():
		return nil
	}
	err := s.view.Enter()
	if !errors.Is(err, sandbox.ErrNoMountNamespace) || len(s.view.Replaced) > 0 || s.hasFixedPaths() {
		return err
	}
	if s.fallbackDir == "" {
		return nil
	}
	_, err = sandbox.DenyDirectory(s.fallbackDir, s.view.Visible, user)
	return err
}

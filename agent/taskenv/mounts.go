package taskenv

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"llmos/agent/exec"
	"llmos/agent/mountwatch"
	"llmos/agent/taskfs"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

// parseMountDir parses an --allow-mount value of the form [NAME=]/DIR[:ro].
func parseMountDir(text string) (*pb.HostFolder, error) {
	name, path := "", text
	if !filepath.IsAbs(text) {
		name, path, _ = strings.Cut(text, "=")
	}
	path, readOnly := strings.CutSuffix(path, ":ro")
	if !filepath.IsAbs(path) || strings.ContainsAny(path, ":\x00") || strings.HasPrefix(text, "=") || strings.ContainsAny(name, "/: ") {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "invalid mount directory %q", text).
			Hint("use an absolute path such as /datasets, /datasets:ro for read-only access, or datasets=/mnt/nfs/datasets to let jobs mount the directory by name")
	}
	return &pb.HostFolder{Name: name, Path: filepath.Clean(path), ReadOnly: readOnly}, nil
}

// ParseMountDirs parses --allow-mount values of the form [NAME=]/DIR[:ro].
func ParseMountDirs(texts []string) (all []*pb.HostFolder, err error) {
	for _, text := range texts {
		f, err := parseMountDir(text)
		if err != nil {
			return nil, err
		}
		all = append(all, f)
	}
	return all, nil
}

// resolveMounts returns the host mounts for a task's container. It rejects a source outside the
// allowed directories, including a source that leaves them through a symlink.
func (s Site) resolveMounts(a *pb.Assignment) (all []exec.Mount, err error) {
	if !RunsInContainer(a) || s.Node == nil {
		return nil, nil
	}
	access := taskfs.NewAccess(nil, nil, nil) // the owner of an unconfined job may run tasks as root
	if a.GetStanding().GetConfined() && len(a.GetRole().GetMounts()) > 0 {
		access = s.fileAccessAs(a, s.fileCredentialOrNobody(a))
	}
	for _, m := range a.GetRole().GetMounts() {
		found, err := s.resolveMount(access, m)
		if err != nil && !errors.Is(err, taskfs.ErrHidden) {
			return nil, err
		}
		// A container has no sandbox that would hide a part of the mount.
		if err != nil || access.Exposes(found.Source) {
			return nil, fmt.Errorf("mount %s includes files of the agent or of other tasks; mount a directory that contains only your data", m.GetSource())
		}
		all = append(all, found)
	}
	return all, nil
}

func (s Site) resolveMount(access *taskfs.Access, m *pb.MountSpec) (exec.Mount, error) {
	deniedErr := fmt.Errorf("the node does not allow tasks to mount %s; an administrator can allow the mount with llmos agent --allow-mount", m.GetSource())
	for _, f := range s.Node().GetFolders() {
		path, ok := resolveMountSource(f, m.GetSource())
		if !ok || !isWithinDir(path, f.GetPath()) {
			continue
		}
		root, err := filepath.EvalSymlinks(f.GetPath())
		if err != nil {
			return exec.Mount{}, fmt.Errorf("cannot mount %s: %w", m.GetSource(), err)
		}
		real, err := resolveInAllowedDir(access, root, filepath.Join(root, strings.TrimPrefix(path, f.GetPath())))
		if err != nil {
			return exec.Mount{}, fmt.Errorf("cannot mount %s: %w", m.GetSource(), err)
		}
		if !isWithinDir(real, root) {
			deniedErr = fmt.Errorf("%s resolves to %s, which the node does not allow tasks to mount", path, real)
			continue
		}
		// The container runtime may have more access than the agent.
		if err := unix.Access(real, unix.R_OK); err != nil {
			return exec.Mount{}, fmt.Errorf("cannot mount %s: %w", m.GetSource(), err)
		}
		target := m.GetTarget()
		if target == "" {
			target = m.GetSource()
		}
		return exec.Mount{Source: real, AllowedDir: root, Target: filepath.Clean(target), ReadOnly: m.GetReadOnly() || f.GetReadOnly()}, nil
	}
	return exec.Mount{}, deniedErr
}

// resolveInAllowedDir returns the real location of path, which is below the allowed directory. The
// task's user needs permission to reach that directory only if a symbolic link leaves it.
func resolveInAllowedDir(access *taskfs.Access, allowed, path string) (real string, err error) {
	dir, err := access.OpenBeneath(allowed, ".")
	if err == nil {
		defer dir.Close()
		real, _, err = dir.Resolve("./" + strings.TrimPrefix(path, allowed))
	}
	if errors.Is(err, taskfs.ErrEscapes) || errors.Is(err, taskfs.ErrHidden) { // a hidden directory can contain the task's own
		if dir, err = access.Root(); err == nil {
			defer dir.Close()
			real, _, err = dir.Resolve(path)
		}
	}
	if pathErr, ok := errors.AsType[*fs.PathError](err); ok {
		err = pathErr.Err
	}
	return real, err
}

// replaceableJobDirMount returns a mount for the job's directory if tasks may be able to replace that
// directory with a symlink. The shim then protects the mount like a mount that the job names.
func (s Site) replaceableJobDirMount(a *pb.Assignment) []exec.Mount {
	job := s.sharedJobDir(a)
	if job == "" || !a.GetStanding().GetConfined() {
		return nil
	}
	shared := s.realSharedDir()
	isReplaceable := slices.ContainsFunc([]string{shared, filepath.Dir(job)}, func(dir string) bool {
		info, err := os.Stat(dir)
		return err != nil || !isWritableOnlyByRoot(info)
	})
	if !isReplaceable {
		return nil
	}
	rel, _ := filepath.Rel(s.SharedDir, job) // both paths are absolute
	return []exec.Mount{{Source: filepath.Join(shared, rel), Target: job, AllowedDir: shared}}
}

// resolveMountSource returns the host path for a mount source and reports whether the source is in
// f.
func resolveMountSource(f *pb.HostFolder, source string) (string, bool) {
	if !strings.HasPrefix(source, "/") {
		name, rest, _ := strings.Cut(source, "/")
		return filepath.Join(f.GetPath(), rest), name != "" && name == f.GetName()
	}
	source = filepath.Clean(source)
	return source, isWithinDir(source, f.GetPath())
}

// containerPathToHost returns the host path of a directory in the container, as a base that the job
// cannot choose and a relative path. Both are empty if the directory is not mounted from the host.
func (s Site) containerPathToHost(a *pb.Assignment, dir string) (base, rel string) {
	if job := s.sharedJobDir(a); job != "" && isWithinDir(dir, job) {
		return job, filepath.Join(".", strings.TrimPrefix(dir, job))
	}
	mounts, err := s.resolveMounts(a)
	if err != nil {
		return "", ""
	}
	for _, m := range slices.Backward(mounts) {
		if isWithinDir(dir, m.Target) {
			return m.AllowedDir, filepath.Join(".", strings.TrimPrefix(m.Source, m.AllowedDir), strings.TrimPrefix(dir, m.Target))
		}
	}
	return "", ""
}

// isWithinDir reports whether path is dirPath or is under it.
func isWithinDir(path, dirPath string) bool {
	return path == dirPath || strings.HasPrefix(path, strings.TrimSuffix(dirPath, "/")+"/")
}

// CheckMountDirs returns an error unless every entry is an existing directory.
func CheckMountDirs(dirs []*pb.HostFolder) error {
	for _, f := range dirs {
		if IsMissingDir(f.GetPath()) {
			return fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "%s is not a directory on this node", f.GetPath()).Hint("create or mount the directory before you start the agent")
		}
	}
	return nil
}

// IsMissingDir reports whether path is certainly no directory. An agent must be able to start while a
// file server is down, and root may be unable to reach a directory that tasks can use.
func IsMissingDir(path string) bool {
	if mountwatch.IsBlocked(path) {
		return false
	}
	info, err := os.Stat(path)
	if errors.Is(err, fs.ErrPermission) && os.Geteuid() == 0 {
		return false
	}
	return err != nil || !info.IsDir()
}

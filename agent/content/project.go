package content

import (
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"syscall"

	"llmos/agent/codecopy"
	"llmos/agent/exec"
	"llmos/agent/taskfs"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
	"llmos/proto/util/removeall"
)

// This file handles the code that a user uploaded with a job.

// InstallProject activates a task's environment, and moves its staged code into its working
// directory.
func (mgr *Manager) InstallProject(ctx context.Context, a *pb.Assignment, inputsDir string, spec *exec.Spec) error {
	for _, in := range a.GetInputs() { // first, because a build can add files to the code
		if in.GetUse() != pb.InputUse_INPUT_USE_ENVIRONMENT {
			continue
		}
		if err := mgr.installEnvironment(ctx, a, in, inputsDir, spec); err != nil {
			return fmt.Errorf("cannot install the environment from %s: %w", in.GetName(), err)
		}
	}
	for _, in := range a.GetInputs() {
		if in.GetUse() != pb.InputUse_INPUT_USE_CODE {
			continue
		}
		spec.HasCode = true
		staged := filepath.Join(inputsDir, filepath.FromSlash(in.GetPath()))
		err := codecopy.Install(mgr.site.TaskDir(a.GetTask().GetId()), staged, spec.CreateCheckpointDir)
		if err := errors.Join(err, removeall.Writable(staged)); err != nil {
			return fmt.Errorf("cannot install the code from %s: %w", in.GetName(), err)
		}
	}
	if err := mgr.restoreWrittenFiles(ctx, a); err != nil {
		return err
	}
	return mgr.prepareBuild(a, spec)
}

// maxConcurrentProbes limits the calls that a hung network file system can block forever.
const maxConcurrentProbes = 64

// ProbeDirectory reports whether this node has the same directory as a client.
func (s *Service) ProbeDirectory(ctx context.Context, probe *pb.DirectoryProbe) (*pb.ProbeDirectoryResponse, error) {
	if err := requireServer(ctx); err != nil {
		return nil, err
	}
	defer s.probes.Add(-1)
	if s.probes.Add(1) > maxConcurrentProbes {
		return &pb.ProbeDirectoryResponse{}, nil
	}
	return &pb.ProbeDirectoryResponse{Sharing: probeDirectory(s.manager.site.PublicFileAccess(), probe)}, nil
}

// probeDirectory looks for the client's probe file, or compares the directory's identity if there is
// no such file. The node does not know the client's Unix user, so public has the rights of every user.
func probeDirectory(public *taskfs.Access, probe *pb.DirectoryProbe) pb.DirectorySharing {
	path := probe.GetPath()
	if !filepath.IsAbs(path) {
		return pb.DirectorySharing_DIRECTORY_SHARING_NOT_SHARED
	}
	token, err := hex.DecodeString(probe.GetToken())
	hasProbeFile := err == nil && len(token) == taskconventions.ProbeTokenBytes
	if hasProbeFile {
		path = filepath.Join(path, taskconventions.ProbeFilePrefix+probe.Token)
	}
	real, info, err := resolveWith(public, path)
	if hasProbeFile && errors.Is(err, syscall.EACCES) {
		err = findPrivateProbeFile(public, real)
	}
	switch {
	case errors.Is(err, syscall.EACCES): // for example, NFS denies root access to a private directory
		return pb.DirectorySharing_DIRECTORY_SHARING_UNSPECIFIED
	case err == nil && (hasProbeFile || info.Sys().(*syscall.Stat_t).Ino == probe.Inode && info.ModTime().UnixNano() == probe.ModifiedNs):
		return pb.DirectorySharing_DIRECTORY_SHARING_SHARED
	}
	return pb.DirectorySharing_DIRECTORY_SHARING_NOT_SHARED
}

// findPrivateProbeFile looks for a probe file in a directory that not every user can enter, such as
// a home directory. Only a user who can write to the directory knows the file's random name. A path
// with a symbolic link or ".." counts as missing, because such a path could pass through another
// user's directory and end at the client's own file.
func findPrivateProbeFile(public *taskfs.Access, path string) error {
	real, _, err := resolveWith(public.AsAgent(), path)
	if real != path || path != filepath.Clean(path) {
		return fs.ErrNotExist
	}
	return err
}

func resolveWith(access *taskfs.Access, path string) (real string, info fs.FileInfo, err error) {
	root, err := access.Root()
	if err != nil {
		return "", nil, err
	}
	defer root.Close()
	return root.Resolve(path)
}

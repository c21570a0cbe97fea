package content

import (
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"llmos/agent/codecopy"
	"llmos/agent/exec"
	"llmos/agent/ondemand"
	"llmos/agent/taskfs"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
	"llmos/transport"
	"llmos/transport/chunk"
)

// This file handles the code that a user uploaded with a job.

// installProject activates a task's environment, and moves its staged code into its working directory.
func (mgr *Manager) installProject(ctx context.Context, a *pb.Assignment, inputsDir string, spec *exec.Spec) error {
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
		if err := errors.Join(codecopy.Install(mgr.site.TaskDir(a.GetTask().GetId()), staged, spec.CreateCheckpointDir), os.RemoveAll(staged)); err != nil {
			return fmt.Errorf("cannot install the code from %s: %w", in.GetName(), err)
		}
	}
	return mgr.prepareBuild(a, spec)
}

func requireServer(ctx context.Context) error {
	if id, ok := transport.PeerIdentity(ctx); !ok || id.Role != pb.MemberRole_MEMBER_ROLE_SERVER {
		return fault.New(pb.ErrorKind_ERROR_KIND_DENIED, "only a server can query the files of an agent")
	}
	return nil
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

// StoreWrittenFiles adds the files that a finished task wrote into its copy of uploaded code to the
// store. The content stays pinned for uploadRetention.
func (s *Service) StoreWrittenFiles(ctx context.Context, req *pb.StoreWrittenFilesRequest) (*pb.StoreWrittenFilesResponse, error) {
	if err := requireServer(ctx); err != nil {
		return nil, err
	}
	site := s.manager.site
	dir, found := site.FindTaskDir(req.GetTaskId())
	exit, _ := exec.ReadExit(dir) // an unreadable record is reported like a missing one
	if found && exit == nil {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "task %s is still stopping on node %s", req.GetTaskId(), site.NodeName).Hint("try again in a moment")
	}
	if !found || time.Since(time.UnixMilli(exit.EndedMS)) > exec.WorkdirRetention {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "node %s no longer has the files of task %s", site.NodeName, req.GetTaskId()).
			Hint("to keep a file permanently, list it in the job's outputs")
	}
	if err := (ondemand.Mount{TaskDir: dir}).Remove(); err != nil {
		return nil, err
	}
	if err := codecopy.KeepWrittenFiles(dir); err != nil {
		return nil, err
	}
	info, err := os.Lstat(exec.HomeDir(dir))
	if err != nil || !exec.IsWorkdirRetained(dir, time.Now()) {
		return &pb.StoreWrittenFilesResponse{}, nil
	}
	owner, user := info.Sys().(*syscall.Stat_t), (*syscall.Credential)(nil)
	if os.Geteuid() == 0 {
		user = &syscall.Credential{Uid: owner.Uid, Gid: owner.Gid}
	}
	root, err := taskfs.NewAccess(user, nil, []string{dir}).OpenBeneath(dir, ".")
	if err != nil {
		return nil, err
	}
	defer root.Close()
	// A task can hard-link another user's file, so only the task's own files are read.
	m, err := s.manager.Store.Add(ctx, chunk.Source{Root: root, Path: info.Name(), OwnerUID: int(owner.Uid), Quiescent: true})
	if err != nil {
		return nil, s.toAPIError(err)
	}
	d := m.Digest()
	s.scheduleUnpin(d)
	return &pb.StoreWrittenFilesResponse{ManifestSha256: d[:], Content: manifestToStat(m)}, nil
}

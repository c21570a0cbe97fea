package shellcmd

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"path"
	"path/filepath"
	"slices"

	"github.com/spf13/cobra"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/cmd/llmos/cli/datacmd"
	"llmos/cmd/llmos/cli/jobsubmit"
	"llmos/cmd/llmos/project"
	"llmos/cmd/llmos/submit"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
	"llmos/proto/util/humanize"
	"llmos/server/jobspec"
	"llmos/transport/chunk"
	"llmos/transport/dirtree"
)

// This file creates a workspace from the current directory.

// defaultProjectDir is the working directory of a workspace that starts without code.
const defaultProjectDir = "project"

// createWorkspace uploads the current directory, and returns the spec of the workspace's first job. It
// creates the workspace's volume, unless a task has already used existing, which may be nil.
func createWorkspace(a *clibase.App, cmd *cobra.Command, s *clibase.Session, f *workspaceFlags, name string,
	existing *pb.Volume) (*pb.JobSpec, error) {
	limit, err := datacmd.ParseVolumeSize(f.size)
	if err != nil {
		return nil, err
	}
	dir, err := workspaceSourceDir(a)
	if err != nil {
		return nil, err
	}
	flags := &f.run.Spec
	flags.Sources.NoEnvironment = true
	if dir != "" {
		flags.Project.Code = string(jobspec.CodeUpload)
	}
	spec, err := jobsubmit.SpecForInteractiveJob(a, cmd.Flags(), flags, "workspace", taskconventions.ShellCommand())
	if err != nil {
		return nil, err
	}
	spec.GenerateName = name
	role := spec.Roles[0]
	role.IdleAfterMs = f.idle.Milliseconds()
	if slices.ContainsFunc(role.Volumes, func(m *pb.VolumeMount) bool { return m.Name == name || m.Project != "" }) {
		return nil, errHomeVolumeFlag(name)
	}
	p := jobsubmit.NewJobPreparer(a, s, flags, f.run.Conn.Timeout)
	p.WaitForBuilds = true
	if err := p.PrepareJobs(cmd.Context(), spec); err != nil {
		return nil, err
	}
	p.ResolveQueue(cmd.Context(), spec)
	home := &pb.VolumeMount{Name: name, Project: defaultProjectDir}
	if dir != "" && taskconventions.IsValidProjectDir(filepath.Base(dir)) {
		home.Project = filepath.Base(dir)
	}
	role.Workdir = ""
	role.Volumes = slices.Insert(role.Volumes, 0, home)
	if err := jobsubmit.ValidateSpec(spec, nil); err != nil {
		return nil, err
	}
	req := &pb.CreateVolumeRequest{Name: name, Queue: spec.Queue, Personal: true, LimitBytes: limit}
	if existing != nil {
		isRemoved, err := removeVolumeIfUnused(cmd.Context(), s, f, existing.Definition.Id)
		if err != nil {
			return nil, err
		}
		if !isRemoved {
			a.Eprintf("note: the workspace uses the existing volume %s, so it gets no git history and keeps the volume's size limit\n",
				name)
			return spec, nil
		}
		req.Queue = existing.Definition.Queue
		if !cmd.Flags().Changed("size") {
			req.LimitBytes = existing.Definition.LimitBytes
		}
	}
	if err := uploadGitHistory(cmd.Context(), a, s, dir, home.Project, req); err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(cmd.Context(), f.run.Conn.Timeout)
	defer cancel()
	if _, err := s.CreateVolume(ctx, req); err != nil {
		return nil, err
	}
	a.Eprintf("created workspace %s, with a limit of %s\n", name, humanize.LimitBytes(req.LimitBytes))
	return spec, nil
}

// removeVolumeIfUnused removes a volume that no task has ever had. Such a volume has at most the git history
// of an interrupted creation, which may not match the code of this one.
func removeVolumeIfUnused(ctx context.Context, s *clibase.Session, f *workspaceFlags, id string) (isRemoved bool, err error) {
	view, _, err := datacmd.GetVolume(ctx, s, f.run.Conn.Timeout, id, "") // a job may have run during the upload
	if err != nil {
		return false, err
	}
	if !isUnusedVolume(view) {
		return false, nil
	}
	ctx, cancel := context.WithTimeout(ctx, f.run.Conn.Timeout)
	defer cancel()
	_, err = s.RemoveVolume(ctx, &pb.RemoveVolumeRequest{Name: id})
	return err == nil, err
}

// workspaceSourceDir returns the directory that a new workspace copies. It returns "" in the user's home directory.
func workspaceSourceDir(a *clibase.App) (string, error) {
	dir, err := a.Getwd()
	if err != nil {
		return "", clibase.InvalidInputf("cannot determine the working directory: %w", err)
	}
	if home, _ := os.UserHomeDir(); project.IsHomeOrAbove(dir, cmp.Or(a.Getenv("HOME"), home)) {
		return "", nil
	}
	return dir, nil
}

// uploadGitHistory makes the repository of dir, if it has one, the first content of the volume that req creates.
func uploadGitHistory(ctx context.Context, a *clibase.App, s *clibase.Session, dir, projectDir string, req *pb.CreateVolumeRequest) error {
	if dir == "" {
		return nil
	}
	if has, top := project.HasGitHistory(dir); !has {
		if top != "" {
			a.Eprintf("note: the workspace gets no git history; for that, create a workspace in %s\n", clibase.SanitizeLine(top))
		}
		return nil
	}
	tmp, err := os.MkdirTemp("", "llmos-workspace-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(tmp)
	bar := datacmd.NewTransferProgressBar(a)
	defer bar.Clear()
	history := dirtree.NewListing(taskconventions.VolumeContentName)
	var files *chunk.LocalFiles
	if err = project.ListGitHistory(ctx, dir, tmp, history, path.Join(taskconventions.VolumeDataDir, projectDir)); err == nil {
		files, err = history.Hash(ctx, bar.ReadCounter())
	}
	if err := cmp.Or(err, history.CheckComplete()); err != nil {
		return fmt.Errorf("cannot copy the git history of %s: %w", dir, err)
	}
	// The name only selects a node. No artifact is published.
	upload := &pb.PublishArtifactRequest{Name: submit.SnapshotArtifactName(req.Queue, dir), AsQueue: req.Queue, Queue: req.Queue}
	sent, err := datacmd.SendLocalFiles(ctx, s, dir, files, upload, bar)
	if err != nil {
		return err
	}
	bar.Clear()
	a.Eprintf("uploaded the git history (sent %s)\n", humanize.Bytes(sent))
	req.NodeId = upload.NodeId
	req.ManifestSha256 = upload.ManifestSha256
	return nil
}

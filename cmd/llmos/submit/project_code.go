package submit

import (
	"cmp"
	"context"
	"crypto/sha256"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"llmos/cmd/llmos/project"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
	"llmos/proto/util/humanize"
	"llmos/server/jobinput"
	"llmos/transport/clienttransfer"
)

// This file uploads the snapshots of a project.

// localProject is a project that the jobs of one command share.
type localProject struct {
	*project.Project
	dir      string
	uploaded map[snapshotUpload]*pb.ArtifactRef // nil values in a dry run
	gitState func() (commit string, dirty bool)
}

type snapshotUpload struct {
	snapshot *project.Snapshot
	queue    string
}

// attachCode makes the project's snapshot the working directory of a role.
func (p *Preparer) attachCode(ctx context.Context, spec *pb.JobSpec, role *pb.RoleSpec, local *localProject) error {
	if !p.DryRun {
		go local.gitState() // git runs during the upload
		defer local.gitState()
	}
	ref, err := p.uploadSnapshot(ctx, spec, local, local.Code)
	if err != nil {
		return err
	}
	p.snapshots[role] = local
	if p.DryRun {
		role.Workdir = "/" // keeps a relative program path valid
		if role.Image != "" {
			role.Workdir = ""
		}
		return nil
	}
	role.Inputs = append(role.Inputs, &pb.InputSpec{Artifact: ref, Path: ".llmos-code", Use: pb.InputUse_INPUT_USE_CODE})
	commit, dirty := local.gitState()
	setGitLabels(spec, commit, dirty)
	return nil
}

// attachWorkspace adds to role the project's files that are outside the working directory, if there are any.
func (p *Preparer) attachWorkspace(ctx context.Context, spec *pb.JobSpec, role *pb.RoleSpec, local *localProject) error {
	if local.Workspace == nil {
		return nil
	}
	ref, err := p.uploadSnapshot(ctx, spec, local, local.Workspace)
	if err == nil && !p.DryRun {
		role.Inputs = append(role.Inputs, &pb.InputSpec{Artifact: ref, Path: taskconventions.WorkspaceInput})
	}
	return err
}

// uploadSnapshot stores one of the project's snapshots in the job's queue.
func (p *Preparer) uploadSnapshot(ctx context.Context, spec *pb.JobSpec, local *localProject, snapshot *project.Snapshot) (*pb.ArtifactRef, error) {
	upload := snapshotUpload{snapshot, cmp.Or(spec.Queue, jobinput.DefaultQueueName)}
	if ref, done := local.uploaded[upload]; done || local.TooLarge != nil {
		return ref, local.TooLarge
	}
	// The notices follow the upload, because the output may be redirected to one of the listed files.
	defer func() {
		for _, notice := range snapshot.Notices() {
			p.Notify("%s", notice)
		}
	}()
	dir, what := local.dir, "the working directory"
	name, kind := p.currentTask(ctx).snapshotArtifact(upload.queue, local.dir)
	if snapshot == local.Workspace {
		const maxPathsShown = 5
		dir, what, name = local.WorkspaceDir, "the project's files in", name+"-workspace"
		if len(local.WorkspacePaths) > 0 {
			what = humanize.TruncatedList(local.WorkspacePaths, maxPathsShown) + " from"
		}
	}
	size := humanize.Plural(snapshot.Files, "file") + ", " + humanize.Bytes(snapshot.Bytes)
	if p.DryRun {
		local.uploaded[upload] = nil
		p.Notify("llmos would upload %s %s (%s)", what, dir, size)
		for _, line := range describeFiles(snapshot.Names(), p.ListsAllFiles) {
			p.Notify("  %s", line)
		}
		return nil, nil
	}
	transfer := p.Terminal.NewUpload()
	defer transfer.ClearProgress()
	files, err := snapshot.Hash(ctx, transfer.CountRead)
	if err != nil {
		return nil, clienttransfer.WrapPushError(dir, err)
	}
	req := &pb.PublishArtifactRequest{Name: name, AsQueue: upload.queue, Queue: upload.queue, KeepMs: taskconventions.SnapshotRetention.Milliseconds()}
	req.Kind = kind
	sent, err := transfer.Send(ctx, dir, files, req)
	if err != nil {
		return nil, err
	}
	callCtx, cancel := context.WithTimeout(ctx, p.Timeout)
	defer cancel()
	resp, err := p.Cluster.PublishArtifact(callCtx, req)
	if err != nil {
		return nil, err
	}
	transfer.ClearProgress()
	if snapshot == local.Workspace {
		what += " " + dir
	}
	p.Notify("uploaded %s (%s; sent %s)", what, size, humanize.Bytes(sent))
	local.uploaded[upload] = &pb.ArtifactRef{Name: req.Name, Version: resp.Version, ManifestSha256: req.ManifestSha256}
	return local.uploaded[upload], nil
}

// describeFiles returns the lines that show the sorted names of a snapshot's files. Unless all is set, a
// long list has one line for each top-level entry.
func describeFiles(names []string, all bool) (lines []string) {
	const maxLines = 40
	if all || len(names) <= maxLines {
		return names
	}
	counts := map[string]int{}
	for _, name := range names {
		if top, _, isNested := strings.Cut(name, "/"); !isNested {
			lines = append(lines, name)
		} else if counts[top+"/"]++; counts[top+"/"] == 1 {
			lines = append(lines, top+"/")
		}
	}
	for i, line := range lines {
		if counts[line] > 0 {
			lines[i] += " (" + humanize.Plural(counts[line], "file") + ")"
		}
	}
	return append(slices.Clip(lines[:min(len(lines), maxLines)]), "to list every file, add --files")
}

// SnapshotArtifactName returns the artifact for the snapshots of one directory on this machine.
func SnapshotArtifactName(queue, dir string) string {
	host, _ := os.Hostname()
	return queue + snapshotPrefix + snapshotBaseName(host, dir)
}

const snapshotPrefix = "/code/"

// snapshotBaseName returns the end of the name of the artifact for the snapshots of dir. place distinguishes the
// directories that have the same path.
func snapshotBaseName(place, dir string) string {
	const maxBaseBytes, hashBytes = 24, 4
	sum := sha256.Sum256([]byte(place + "\x00" + dir))
	base := strings.Map(func(r rune) rune {
		if r >= 'a' && r <= 'z' || r >= '0' && r <= '9' || r == '-' || r == '_' {
			return r
		}
		return -1
	}, strings.ToLower(filepath.Base(dir)))
	base = cmp.Or(strings.Trim(base[:min(len(base), maxBaseBytes)], "-"), "project")
	return fmt.Sprintf("%s-%x", base, sum[:hashBytes])
}

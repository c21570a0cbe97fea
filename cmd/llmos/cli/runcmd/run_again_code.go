package runcmd

import (
	"bytes"
	"cmp"
	"context"
	"os"
	"slices"
	"strings"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/cmd/llmos/project"
	"llmos/cmd/llmos/submit"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/subjobs"
	"llmos/transport/dirtree"
)

// warnIfCodeChanged prints a warning if an earlier job's code was uploaded from this machine, and the
// local files no longer match the snapshot that a rerun uses.
func warnIfCodeChanged(ctx context.Context, a *clibase.App, s *clibase.Session, jobID string, spec *pb.JobSpec) {
	var checked []string
	for _, role := range subjobs.Roles(spec) {
		for _, in := range role.Inputs {
			if in.Use != pb.InputUse_INPUT_USE_CODE || slices.Contains(checked, in.Artifact.GetName()) {
				continue
			}
			checked = append(checked, in.Artifact.GetName())
			if dir := changedSnapshotDir(ctx, s, cmp.Or(spec.Queue, clibase.DefaultQueueName), in.Artifact); dir != "" {
				a.Eprintf("llmos: warning: the files in %s have changed since %s was submitted, but the new job runs the earlier code; "+
					"to use your changes, submit the command or the job file again\n", dir, jobID)
			}
		}
	}
}

// changedSnapshotDir returns the local directory from which a snapshot was uploaded, if its content
// differs now. It returns "" if the content is the same, or if that cannot be determined.
func changedSnapshotDir(ctx context.Context, s *clibase.Session, queue string, ref *pb.ArtifactRef) string {
	list, err := s.ListArtifacts(ctx, &pb.ListArtifactsRequest{Name: ref.GetName(), AsQueue: queue})
	if err != nil || len(list.Artifacts) == 0 {
		return ""
	}
	versions := list.Artifacts[0].Versions
	i := slices.IndexFunc(versions, func(v *pb.ArtifactVersion) bool { return v.Version == ref.Version })
	if i < 0 {
		return ""
	}
	host, _ := os.Hostname()
	dir, isLocal := strings.CutPrefix(versions[i].Source, host+":")
	if !isLocal || submit.SnapshotArtifactName(queue, dir) != ref.Name {
		return ""
	}
	local, err := project.Open(ctx, project.Request{Dir: dir, Detect: true, MaxBytes: max(project.DefaultMaxBytes, 2*versions[i].SizeBytes)})
	if err != nil || local.TooLarge != nil {
		return ""
	}
	files, err := local.Code.Hash(ctx, nil)
	if err != nil {
		return ""
	}
	digest := files.Manifest().Digest()
	sum := dirtree.FilesSum(files.Manifest()) // ignores modification times
	if bytes.Equal(digest[:], versions[i].ManifestSha256) || bytes.Equal(sum[:], versions[i].FilesSha256) {
		return ""
	}
	return dir
}

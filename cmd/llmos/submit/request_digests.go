package submit

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"os"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"llmos/cmd/llmos/project"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/subjobs"
	"llmos/proto/taskconventions"
	"llmos/server/jobspec"
)

// This file identifies what a user has requested. A prepared spec cannot do that, because it also depends
// on the cached environments, the versions of imports and the path of the checkout.

// RequestDigests has the value of SubmitJobRequest.request_digests for each spec.
type RequestDigests map[*pb.JobSpec][][]byte

// describeRequest encodes a job that is not prepared yet, without the paths of its local directories.
func (p *Preparer) describeRequest(spec *pb.JobSpec) ([]byte, error) {
	requested := proto.CloneOf(spec)
	copies := subjobs.Roles(requested)
	text := fmt.Appendf(nil, "%t\n", p.Sources.NoEnvironment)
	for i, role := range subjobs.Roles(spec) {
		local := p.Sources.Projects[role]
		isLocal := local.Dir != "" || p.Sources.Projects[local.InheritsFrom].Dir != ""
		if isLocal {
			copies[i].Workdir = ""
		}
		text = fmt.Appendf(text, "%t %q %q %q %q %q\n", isLocal, local.Code, local.Requirements, local.Extras, local.Groups, local.Setup)
		for k, in := range role.Inputs {
			if at := slices.IndexFunc(p.Sources.Imports, func(m jobspec.Import) bool { return m.Input == in }); at >= 0 {
				text = fmt.Appendf(text, "%d %q\n", k, p.Sources.Imports[at].URL)
			}
		}
	}
	return proto.MarshalOptions{Deterministic: true}.MarshalAppend(text, requested)
}

// digestRequest returns the digests of a prepared job.
//
// The first digest matches a retry with the same snapshots or the same shared directories. The second
// digest matches a retry from any checkout of the same files. It costs another read of those files, so
// only a request with the user's own ID has it. CheckRetry handles a retry that matches only the first digest.
func (p *Preparer) digestRequest(ctx context.Context, spec *pb.JobSpec) [][]byte {
	byPlace := slices.Clone(p.requests[spec])
	for _, role := range subjobs.Roles(spec) {
		byPlace = fmt.Appendf(byPlace, "\nplace %q", role.Workdir)
		if role.Workdir != "" {
			byPlace = fmt.Appendf(byPlace, " %q", spec.Labels[taskconventions.GitCommitLabel])
		}
		for _, in := range role.Inputs {
			if in.Use == pb.InputUse_INPUT_USE_CODE || in.Path == taskconventions.WorkspaceInput {
				byPlace = fmt.Appendf(byPlace, " %x", in.GetArtifact().GetManifestSha256())
			}
		}
	}
	first := sha256.Sum256(byPlace)
	if p.HasRequestID {
		// After an error, the first digest still identifies the request.
		if second, err := p.digestContent(ctx, spec, time.Time{}); err == nil {
			return [][]byte{first[:], second}
		}
	}
	return [][]byte{first[:]}
}

// digestContent returns a digest of a request and its files. Unless until is zero, the digest omits the files in
// shared directories that have changed after that time.
func (p *Preparer) digestContent(ctx context.Context, spec *pb.JobSpec, until time.Time) ([]byte, error) {
	text := slices.Clone(p.requests[spec])
	for _, role := range subjobs.Roles(spec) {
		content, err := p.digestFiles(ctx, contentSource{copied: p.snapshots[role], sharedDir: p.sharedDir(role), until: until})
		if err != nil {
			return nil, err
		}
		text = fmt.Appendf(text, "\ncontent %x", content)
	}
	sum := sha256.Sum256(text)
	return sum[:], nil
}

// sharedDir returns the local path of the directory in which a role runs without a copy, or "".
func (p *Preparer) sharedDir(role *pb.RoleSpec) string {
	if p.snapshots[role] != nil || role.Workdir == "" {
		return ""
	}
	if role.Image != "" {
		return p.Sources.Projects[role].Dir
	}
	return cmp.Or(p.Sources.Projects[role].Dir, role.Workdir)
}

// contentSource is the project of which a role gets a copy, or else the role's shared directory.
type contentSource struct {
	copied    *localProject
	sharedDir string
	until     time.Time // see digestContent
}

// digestFiles returns a digest of the local files that a role uses, or nil if there are none.
func (p *Preparer) digestFiles(ctx context.Context, source contentSource) (digest []byte, err error) {
	digest, known := p.contentDigests[source]
	switch {
	case known:
	case source.copied != nil:
		digest, err = p.digestProject(ctx, source.copied)
	case source.sharedDir != "":
		digest, err = p.digestSharedDir(ctx, source.sharedDir, source.until)
	}
	if err == nil {
		p.contentDigests[source] = digest
	}
	return digest, err
}

func (p *Preparer) digestProject(ctx context.Context, local *localProject) ([]byte, error) {
	code, err := local.Code.ContentDigest(ctx, p.currentTask(ctx).requestFilter(local.dir))
	if err != nil || local.Workspace == nil {
		return code, err
	}
	workspace, err := local.Workspace.ContentDigest(ctx, nil)
	return append(code, workspace...), err
}

// digestSharedDir returns a digest of the files that an upload of dir would have. It fails if the directory is too
// large or too slow.
func (p *Preparer) digestSharedDir(ctx context.Context, dir string, until time.Time) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, p.Timeout)
	defer cancel()
	snapshot, err := listSharedDir(ctx, dir, p.Sources.MaxCodeBytes)
	if err != nil {
		return nil, err
	}
	return snapshot.ContentDigest(ctx, func(name string) bool {
		return until.IsZero() || len(project.ChangesSince(dir, []string{name}, until)) == 0
	})
}

func listSharedDir(ctx context.Context, dir string, maxBytes int64) (*project.Snapshot, error) {
	if home, _ := os.UserHomeDir(); project.IsHomeOrAbove(dir, home) {
		return nil, errors.New("a home directory is too large to list")
	}
	return project.List(ctx, dir, project.Options{MaxBytes: maxBytes})
}

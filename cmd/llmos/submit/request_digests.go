package submit

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"fmt"
	"os"
	"slices"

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

// digestRequest returns the digests of a prepared job. request is the result of describeRequest.
//
// The first digest matches a retry with the same snapshots or the same shared directories. The second
// digest matches a retry from any checkout of the same files. It costs another read of those files, so
// only a request with the user's own ID has it. The server warns if a retry matches, but its second
// digest does not.
func (p *Preparer) digestRequest(ctx context.Context, request []byte, spec *pb.JobSpec) [][]byte {
	byPlace := slices.Clone(request)
	byContent := slices.Clone(request)
	knowsContent := p.HasRequestID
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
		if knowsContent {
			content, err := p.digestFiles(ctx, role)
			knowsContent = err == nil // the first digest still identifies the request
			byContent = fmt.Appendf(byContent, "\ncontent %x", content)
		}
	}
	first := sha256.Sum256(byPlace)
	if !knowsContent {
		return [][]byte{first[:]}
	}
	second := sha256.Sum256(byContent)
	return [][]byte{first[:], second[:]}
}

// contentSource is the project of which a role gets a copy, or else the role's shared directory.
type contentSource struct {
	copied    *localProject
	sharedDir string
}

// digestFiles returns a digest of the local files that a role uses, or nil if there are none.
func (p *Preparer) digestFiles(ctx context.Context, role *pb.RoleSpec) (digest []byte, err error) {
	source := contentSource{copied: p.snapshots[role]}
	if source.copied == nil && role.Workdir != "" {
		source.sharedDir = p.Sources.Projects[role].Dir
		if role.Image == "" {
			source.sharedDir = cmp.Or(source.sharedDir, role.Workdir)
		}
	}
	digest, known := p.contentDigests[source]
	switch {
	case known:
	case source.copied != nil:
		digest, err = p.digestProject(ctx, source.copied)
	case source.sharedDir != "":
		digest = p.digestSharedDir(ctx, source.sharedDir)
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

// digestSharedDir returns a digest of the files that an upload of dir would have. A directory that is too
// large or too slow gets a random digest, because its files may have changed.
func (p *Preparer) digestSharedDir(ctx context.Context, dir string) []byte {
	if home, _ := os.UserHomeDir(); project.IsHomeOrAbove(dir, home) {
		return UnknownFilesDigest()
	}
	ctx, cancel := context.WithTimeout(ctx, p.Timeout)
	defer cancel()
	snapshot, err := project.List(ctx, dir, project.Options{MaxBytes: p.Sources.MaxCodeBytes})
	var digest []byte
	if err == nil {
		digest, err = snapshot.ContentDigest(ctx, nil)
	}
	if err != nil {
		return UnknownFilesDigest()
	}
	return digest
}

// UnknownFilesDigest returns a digest for files that were not read. It matches no other digest.
func UnknownFilesDigest() []byte {
	sum := sha256.Sum256([]byte(rand.Text()))
	return sum[:]
}

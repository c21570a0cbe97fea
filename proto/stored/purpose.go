package stored

import (
	"fmt"
	"path"
	"strings"

	"llmos/proto/importsource"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
)

// The kinds of artifacts. pb.ArtifactKind describes them.
const (
	Data         = pb.ArtifactKind_ARTIFACT_KIND_DATA
	Import       = pb.ArtifactKind_ARTIFACT_KIND_IMPORT
	Code         = pb.ArtifactKind_ARTIFACT_KIND_CODE
	TaskCode     = pb.ArtifactKind_ARTIFACT_KIND_TASK_CODE
	Environment  = pb.ArtifactKind_ARTIFACT_KIND_ENVIRONMENT
	WrittenFiles = pb.ArtifactKind_ARTIFACT_KIND_WRITTEN_FILES
	Volume       = pb.ArtifactKind_ARTIFACT_KIND_VOLUME
	Weights      = pb.ArtifactKind_ARTIFACT_KIND_WEIGHTS
	Rounds       = pb.ArtifactKind_ARTIFACT_KIND_ROUNDS
	Image        = pb.ArtifactKind_ARTIFACT_KIND_IMAGE
)

// IsInternal reports whether llmos makes the artifacts of a kind, and users do not.
func IsInternal(kind pb.ArtifactKind) bool { return kind != Data && kind != Import }

// Purpose returns the purpose of the named artifact. That is recorded, unless recorded is nil.
//
// Before state version 11, records, commands and nodes had only a name and a source, so Purpose derives the
// result from the name and from v, one of the artifact's versions. No other code may parse those texts. If v is
// nil, the result is the purpose for which llmos uses such a name. Old logs must replay, so the rules are frozen.
func Purpose(recorded *pb.ArtifactPurpose, name string, v *pb.ArtifactVersion) *pb.ArtifactPurpose {
	if recorded != nil {
		return recorded
	}
	hasHash := func(text, prefix string, digits int) bool {
		hash, hasPrefix := strings.CutPrefix(text, prefix)
		return hasPrefix && len(hash) == digits && strings.Trim(hash, "0123456789abcdef") == ""
	}
	dir, base := path.Split(name)
	weightsAt := strings.LastIndex(name, taskconventions.WeightsInfix)
	isTemporary := v.GetKeepMs() > 0
	p := &pb.ArtifactPurpose{Kind: Data}
	switch {
	case hasHash(name, taskconventions.VolumePrefix, 32):
		p.Kind = Volume
		p.VolumeId = name[len(taskconventions.VolumePrefix):]
	case hasHash(name, taskconventions.RoundsPrefix, 32):
		p.Kind = Rounds
		p.JobId = strings.TrimPrefix(v.GetSource(), "the rounds of ")
	case strings.HasPrefix(name, taskconventions.WrittenFilesPrefix) && len(name) == len(taskconventions.WrittenFilesPrefix)+32:
		p.Kind = WrittenFiles
		if _, err := fmt.Sscanf(strings.Replace(v.GetSource(), ",", " ,", 1), "job %s , rank %d", &p.JobId, &p.Rank); err != nil {
			p.JobId = ""
		}
	case strings.Contains(name, taskconventions.TaskSnapshotPrefix):
		p.Kind = TaskCode
	case weightsAt >= 0 && (v == nil || (isTemporary || v.Adopted) && strings.HasPrefix(v.Source, "checkpoint ")):
		p.Kind = Weights
		p.JobId = name[:weightsAt]
	case !isTemporary:
	case strings.HasPrefix(v.Source, importsource.VerifiedPrefix):
		p.Kind = Import
	case v.JobId == "" && strings.HasSuffix(dir, "/code/"):
		p.Kind = Code
	case v.JobId != "" && dir != "" && (hasHash(base, "env-", 12) || hasHash(base, "wheels-", 12)):
		p.Kind = Environment
	}
	return p
}

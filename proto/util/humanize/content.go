package humanize

import (
	"fmt"
	"strings"
)

// ContentSummary describes a set of artifact versions and checkpoints. The API message of the same
// name implements the interface.
type ContentSummary interface {
	GetArtifactVersions() int32
	GetCheckpoints() int32
	GetVolumes() int32
	GetSizeBytes() int64
	GetNames() []string
}

// Content formats a summary, such as "1 artifact version (2 GiB): artifact llama@3".
func Content(s ContentSummary) string {
	var counts []string
	if s.GetArtifactVersions() > 0 {
		counts = append(counts, Plural(s.GetArtifactVersions(), "artifact version"))
	}
	if s.GetCheckpoints() > 0 {
		counts = append(counts, Plural(s.GetCheckpoints(), "checkpoint"))
	}
	if s.GetVolumes() > 0 {
		counts = append(counts, Plural(s.GetVolumes(), "volume"))
	}
	text := fmt.Sprintf("%s (%s)", strings.Join(counts, " and "), Bytes(s.GetSizeBytes()))
	if len(s.GetNames()) == 0 {
		return text
	}
	text += ": " + strings.Join(s.GetNames(), ", ")
	if more := int(s.GetArtifactVersions()+s.GetCheckpoints()+s.GetVolumes()) - len(s.GetNames()); more > 0 {
		text += fmt.Sprintf(" and %d more", more)
	}
	return text
}

package taskconventions

import (
	"crypto/sha256"
	"fmt"
	"strings"
)

// RoundPartName is the name of the only file in a stored part of a round or of a snapshot.
const RoundPartName = "part"

const (
	roundsArtifactPrefix = "llmos-rounds/"
	roundsHashBytes      = 16
)

// RoundsArtifact returns the name of the artifact with the rounds of a job. submitIndex tells apart two
// jobs that had the same ID.
func RoundsArtifact(jobID string, submitIndex uint64) string {
	sum := sha256.Sum256(fmt.Appendf(nil, "%s %d", jobID, submitIndex))
	return fmt.Sprintf("%s%x", roundsArtifactPrefix, sum[:roundsHashBytes])
}

// IsRoundsArtifact reports whether an artifact holds the rounds of a job.
func IsRoundsArtifact(name string) bool {
	hash, hasPrefix := strings.CutPrefix(name, roundsArtifactPrefix)
	return hasPrefix && len(hash) == 2*roundsHashBytes && strings.Trim(hash, "0123456789abcdef") == ""
}

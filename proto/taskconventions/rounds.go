package taskconventions

import (
	"crypto/sha256"
	"fmt"
)

// RoundPartName is the name of the only file in a stored part of a round or of a snapshot.
const RoundPartName = "part"

const (
	// RoundsPrefix starts the name of every artifact with rounds.
	RoundsPrefix    = "llmos-rounds/"
	roundsHashBytes = 16
)

// RoundsArtifact returns the name of the artifact with the rounds of a job. submitIndex tells apart two
// jobs that had the same ID.
func RoundsArtifact(jobID string, submitIndex uint64) string {
	sum := sha256.Sum256(fmt.Appendf(nil, "%s %d", jobID, submitIndex))
	return fmt.Sprintf("%s%x", RoundsPrefix, sum[:roundsHashBytes])
}

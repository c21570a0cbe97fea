// Package compat defines the three version numbers that keep llmos processes and data compatible.
//
//   - The protocol version tells the servers the release of an agent, a client or a gateway.
//   - The state version keeps new fields out of the replicated state until all servers support
//     them.
//   - The generation separates the histories of a cluster before and after a recovery.
package compat

import (
	"fmt"
	"strings"

	pb "llmos/proto/llmos/v1"
)

// GenerationIndexGap is added to the state's index for each new generation. Agents and clients
// reject an index below the highest index seen, so the gap makes them accept the new history and
// reject the old one.
const GenerationIndexGap = 1 << 40

// numbersPerGeneration is the size of each generation's range of attempt and job numbers.
const numbersPerGeneration = 1_000_000

// GenerationFile is the file in a member's data directory that records the highest generation seen.
const GenerationFile = "generation.json"

// Generation identifies one history of a cluster. Restoring a backup or recovering from a single
// server starts a new generation, which lacks the later events of the old generation.
//
// The tag is random. It distinguishes two restores of the same backup, which have the same number.
type Generation struct {
	Number uint64 `json:"number"`
	Tag    string `json:"tag"`
}

// NewGeneration returns the generation with the given number and tag. Number 0, the unset value in
// messages, means the first generation.
func NewGeneration(number uint64, tag string) Generation {
	return Generation{Number: max(number, 1), Tag: tag}
}

// ClusterGeneration returns the generation recorded in m, which may be nil.
func ClusterGeneration(m *pb.ClusterMeta) Generation {
	return NewGeneration(m.GetGeneration(), m.GetGenerationTag())
}

// Next returns the generation that follows g.
func (g Generation) Next(tag string) Generation { return NewGeneration(max(g.Number, 1)+1, tag) }

// NextNumberAfter returns the attempt number or job number that follows last. It skips the numbers
// that an older generation may have used, because these numbers appear in the names of directories,
// checkpoints and keys.
func (g Generation) NextNumberAfter(last uint64) uint64 {
	if g.Number <= 1 {
		return last + 1
	}
	return max(last, g.Number*numbersPerGeneration) + 1
}

// IsEarlierEpoch reports whether the attempt with the given epoch started in a generation before g.
func (g Generation) IsEarlierEpoch(epoch uint64) bool {
	return g.Number > 1 && epoch <= g.Number*numbersPerGeneration
}

// labelSeparator separates a name from the generation. Names cannot contain it.
const labelSeparator = "#"

// QualifyName appends the generation to name, so that only members of the same generation recognize
// each other. The first generation uses the plain name.
func (g Generation) QualifyName(name string) string {
	if g.Number <= 1 {
		return name
	}
	return fmt.Sprintf("%s%s%d-%s", name, labelSeparator, g.Number, g.Tag)
}

// StripGeneration is the inverse of QualifyName.
func StripGeneration(label string) string {
	name, _, _ := strings.Cut(label, labelSeparator)
	return name
}

// GenerationRelation is the result of comparing another generation with the local generation.
type GenerationRelation int

// Results of Generation.Compare.
const (
	SameGeneration     GenerationRelation = iota
	OlderGeneration                       // the other history was superseded
	NewerGeneration                       // the local history was superseded
	DivergedGeneration                    // a different restore of the same backup
)

// Compare returns the relation of other to g.
func (g Generation) Compare(other Generation) GenerationRelation {
	g = NewGeneration(g.Number, g.Tag)
	switch {
	case other.Number < g.Number:
		return OlderGeneration
	case other.Number > g.Number:
		return NewerGeneration
	case other.Tag != g.Tag:
		return DivergedGeneration
	}
	return SameGeneration
}

// String formats the generation for display.
func (g Generation) String() string {
	if g.Tag == "" {
		return fmt.Sprint(g.Number)
	}
	return fmt.Sprintf("%d (%s)", g.Number, g.Tag)
}

package compat

import (
	"testing"

	"pgregory.net/rapid"
)

func drawGeneration(t *rapid.T, name string) Generation {
	return NewGeneration(rapid.Uint64Range(0, 4).Draw(t, name), rapid.SampledFrom([]string{"a", "b"}).Draw(t, name+" tag"))
}

// TestClusterGenerationComparisonIsAntisymmetric checks a property that agents rely on. An agent
// that has seen two different generations follows at most one of them, whichever it saw first.
func TestClusterGenerationComparisonIsAntisymmetric(t *testing.T) {
	opposite := map[GenerationRelation]GenerationRelation{SameGeneration: SameGeneration, OlderGeneration: NewerGeneration, NewerGeneration: OlderGeneration, DivergedGeneration: DivergedGeneration}
	rapid.Check(t, func(t *rapid.T) {
		a, b := drawGeneration(t, "a"), drawGeneration(t, "b")
		if got := b.Compare(a); got != opposite[a.Compare(b)] {
			t.Fatalf("%v.Compare(%v) = %d and the reverse comparison = %d, want opposite relations", a, b, a.Compare(b), got)
		}
		if (a.Compare(b) == SameGeneration) != (a == b) {
			t.Fatalf("%v.Compare(%v) = %d, want SameGeneration exactly for equal generations", a, b, a.Compare(b))
		}
		if a.Next("c").Compare(a) != OlderGeneration {
			t.Fatalf("%v.Next() = %v, want a newer generation", a, a.Next("c"))
		}
		if a.Number > 1 && a != b && a.QualifyName("x") == b.QualifyName("x") {
			t.Fatalf("QualifyName() is equal for generations %v and %v, want different names", a, b)
		}
		if StripGeneration(a.QualifyName("llmos-raft/1")) != "llmos-raft/1" {
			t.Fatalf("StripGeneration(%q) did not restore the name, want \"llmos-raft/1\"", a.QualifyName("llmos-raft/1"))
		}
	})
}

// TestRestoredClusterNeverReusesNumbersIssuedAfterBackup checks that a cluster restored from a
// backup never issues a job number or attempt number that the old cluster could have issued after
// the backup. These numbers appear in the names of directories and checkpoints.
func TestRestoredClusterNeverReusesNumbersIssuedAfterBackup(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		g := NewGeneration(rapid.Uint64Range(1, 9).Draw(t, "generation"), "")
		last := uint64(0)
		for range rapid.IntRange(0, 5).Draw(t, "before") {
			last = g.NextNumberAfter(last)
		}
		since := last
		for range rapid.IntRange(0, 5).Draw(t, "since") {
			since = g.NextNumberAfter(since)
		}
		next := g.Next("")
		if first := next.NextNumberAfter(last); first <= since {
			t.Fatalf("NextNumberAfter() in the restored cluster = %d, want more than the old cluster's last number %d", first, since)
		} else if next.IsEarlierEpoch(first) || !next.IsEarlierEpoch(since) {
			t.Fatalf("generation %v: IsEarlierEpoch() is wrong for %d or %d, want false for the first and true for the second", next, first, since)
		}
	})
}

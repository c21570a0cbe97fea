package state

import (
	"cmp"

	"llmos/fsm/btree"
	pb "llmos/proto/llmos/v1"
)

// VersionCursor finds the versions of one artifact that have changed between two calls. The calls can
// be in different transactions, and a rollback or a restore can occur between them.
type VersionCursor struct {
	artifact    string
	base        *btree.Tree[*row[*pb.ArtifactVersion]] // the committed table at the last call
	uncommitted []uint64                               // the versions that differed from base at that time
}

// NewVersionCursor returns a cursor at the transaction's current state.
func (t *Txn) NewVersionCursor(artifact string) *VersionCursor {
	c := &VersionCursor{artifact: artifact, base: t.versions.Base()}
	c.uncommitted = c.diff(t)
	return c
}

// Advance moves the cursor to t, and returns the numbers of the versions that may have changed. The
// cost is proportional to the number of writes to the version table.
func (c *VersionCursor) Advance(t *Txn) []uint64 {
	changed := append(c.diff(t), c.uncommitted...)
	c.base = t.versions.Base()
	c.uncommitted = c.diff(t)
	return changed
}

func (c *VersionCursor) diff(t *Txn) (numbers []uint64) {
	for change := range btree.Diff(c.base, t.versions.View()) {
		if v := cmp.Or(change.New, change.Old).rec; v.Artifact == c.artifact {
			numbers = append(numbers, v.Version)
		}
	}
	return numbers
}

package state

import (
	"bytes"
	"iter"
	"slices"

	"google.golang.org/protobuf/proto"

	"llmos/fsm/btree"
)

// row is a record and its contribution to the state hash. A committed row is immutable.
type row[T proto.Message] struct {
	rec T
	sum hashSum
}

// rowTree is a table of rows ordered by key.
//
// Its iterator must be a method. If it is a generic function, Go 1.26 has no escape analysis for it
// in other packages, and every loop over a table allocates.
type rowTree[T proto.Message] struct{ *btree.Tree[*row[T]] }

func newRowTree[T proto.Message]() rowTree[T] { return rowTree[T]{btree.New[*row[T]]()} }

// encodedTree is a table that stores records in serialized form.
type encodedTree[T proto.Message] = *btree.Tree[encodedRecord[T]]

// recordsWithPrefix iterates over the records whose keys start with prefix. The table must not be
// written to during the iteration.
func (t *tableEditor[T]) recordsWithPrefix(prefix []byte) iter.Seq[T] {
	return func(yield func(T) bool) {
		for r := range valuesWithPrefix(t.Root(), prefix) {
			if !yield(r.rec) {
				return
			}
		}
	}
}

// matchingKeys returns up to limit keys that start with prefix and whose records satisfy test.
func (t *tableEditor[T]) matchingKeys(prefix []byte, limit int, test func(T) bool) (found []string) {
	for key, r := range t.Root().WithPrefix(prefix) {
		if len(found) == limit {
			break
		}
		if test(r.rec) {
			found = append(found, key)
		}
	}
	return found
}

// tableEditor edits a table within a transaction. Each changed record is hashed only once, at
// commit.
type tableEditor[T proto.Message] struct {
	btree.Editor[*row[T]]
	id    tableID
	dirty [][]byte            // distinct keys that were written
	seen  map[string]struct{} // set of dirty keys; nil until there are more than maxLinearScanDirty
}

func newTableEditor[T proto.Message](id tableID, base rowTree[T], j *btree.Journal) tableEditor[T] {
	return tableEditor[T]{Editor: btree.NewEditor(base.Tree, j), id: id}
}

func (t *tableEditor[T]) record(key []byte) T {
	if r, ok := t.Get(key); ok {
		return r.rec
	}
	var none T
	return none
}

// maxLinearScanDirty is the largest number of dirty keys that are searched linearly instead of with
// a map.
const maxLinearScanDirty = 16

// markDirty records that key was written.
func (t *tableEditor[T]) markDirty(key []byte) {
	if t.seen == nil {
		if slices.ContainsFunc(t.dirty, func(k []byte) bool { return bytes.Equal(k, key) }) {
			return
		}
		t.dirty = append(t.dirty, key)
		if len(t.dirty) > maxLinearScanDirty {
			t.seen = make(map[string]struct{}, 2*maxLinearScanDirty)
			for _, k := range t.dirty {
				t.seen[string(k)] = struct{}{}
			}
		}
		return
	}
	if _, ok := t.seen[string(key)]; !ok {
		t.seen[string(key)] = struct{}{}
		t.dirty = append(t.dirty, key)
	}
}

func (t *tableEditor[T]) putRecord(key []byte, rec T) {
	t.markDirty(key)
	t.Put(key, &row[T]{rec: rec})
}

func (t *tableEditor[T]) removeRecord(key []byte) {
	t.markDirty(key)
	t.Remove(key)
}

// loadRecord stores a snapshot record and adds its hash to total. It returns false if the key
// already exists.
func (t *tableEditor[T]) loadRecord(key []byte, rec T, total *hashSum, h *recordHasher) bool {
	r := &row[T]{rec: rec}
	r.sum, _ = h.hashRecord(t.id, key, rec)
	total.Add(r.sum)
	_, taken := t.Put(key, r)
	return !taken
}

// commitAndHash commits the table and updates total by replacing the hashes of the old records with
// the hashes of the new records.
func (t *tableEditor[T]) commitAndHash(total *hashSum, h *recordHasher) rowTree[T] {
	for _, key := range t.dirty {
		before, existed := t.Base().Get(key)
		after, has := t.Get(key)
		if existed && has && before == after { // the write was rolled back
			continue
		}
		if existed {
			total.Sub(before.sum)
		}
		if has {
			after.sum, _ = h.hashRecord(t.id, key, after.rec)
			total.Add(after.sum)
		}
	}
	return rowTree[T]{t.Commit()}
}

// valuesWithPrefix iterates in key order over the values whose keys start with prefix.
func valuesWithPrefix[V any](root *btree.Node[V], prefix []byte) iter.Seq[V] {
	return func(yield func(V) bool) {
		for _, v := range root.WithPrefix(prefix) {
			if !yield(v) {
				return
			}
		}
	}
}

// keysWithPrefix iterates in order over the keys that start with prefix.
func keysWithPrefix[V any](root *btree.Node[V], prefix []byte) iter.Seq[string] {
	return func(yield func(string) bool) {
		for key := range root.WithPrefix(prefix) {
			if !yield(key) {
				return
			}
		}
	}
}

// hasKeyWithPrefix reports whether any key starts with prefix.
func hasKeyWithPrefix[V any](e *btree.Editor[V], prefix []byte) bool {
	for range keysWithPrefix(e.Root(), prefix) {
		return true
	}
	return false
}

// recordsWithPrefix iterates in key order over the records whose keys start with prefix.
func (t rowTree[T]) recordsWithPrefix(prefix []byte) iter.Seq[T] {
	return func(yield func(T) bool) {
		for _, r := range t.Root().WithPrefix(prefix) {
			if !yield(r.rec) {
				return
			}
		}
	}
}

// lookupRecord returns the record for key, or nil.
func lookupRecord[T proto.Message](t rowTree[T], key []byte) T {
	if r, ok := t.Get(key); ok {
		return r.rec
	}
	var none T
	return none
}

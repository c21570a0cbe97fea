package state

import (
	"fmt"
	"iter"

	"google.golang.org/protobuf/proto"

	"llmos/fsm/btree"
)

// An encoded table stores records in serialized form, which takes a third of the memory and has no
// pointers for the garbage collector to scan. Use an encoded table for rarely read data with one
// row per pending job.

// encodedRecord is the protobuf encoding of a record of type T.
type encodedRecord[T proto.Message] string

// decode returns a newly decoded record, or nil if the encoding is empty.
func (r encodedRecord[T]) decode() (rec T) {
	if r == "" {
		return rec
	}
	rec = rec.ProtoReflect().Type().New().Interface().(T)
	// Cannot happen: PutRecord produced the encoding.
	if err := proto.Unmarshal([]byte(r), rec); err != nil {
		panic(fmt.Sprintf("cannot decode a state record: %v", err))
	}
	return rec
}

// decodedRecords iterates in key order over the decoded records whose keys start with prefix.
func decodedRecords[T proto.Message](root *btree.Node[encodedRecord[T]], prefix []byte) iter.Seq[T] {
	return func(yield func(T) bool) {
		for _, text := range root.WithPrefix(prefix) {
			if !yield(text.decode()) {
				return
			}
		}
	}
}

// encodedTable edits a table of encoded records within a transaction. Row hashes are not stored;
// the hash of a row is recomputed when the row is replaced or deleted.
type encodedTable[T proto.Message] struct {
	btree.Editor[encodedRecord[T]]
	id     byte
	total  *hashSum
	hasher *recordHasher
}

// newEncodedTable returns an editor for base that adds row hashes to total. The journal does not
// cover total, so a caller that undoes the journal must restore total.
func newEncodedTable[T proto.Message](id byte, base *btree.Tree[encodedRecord[T]], j *btree.Journal, total *hashSum, h *recordHasher) encodedTable[T] {
	return encodedTable[T]{Editor: btree.NewEditor(base, j), id: id, total: total, hasher: h}
}

// Record returns the decoded record for key, or nil.
func (t *encodedTable[T]) Record(key []byte) T {
	text, _ := t.Get(key)
	return text.decode()
}

// PutRecord stores a record and reports whether the key already existed.
func (t *encodedTable[T]) PutRecord(key []byte, rec T) (replaced bool) {
	sum, text := t.hasher.hashRecord(t.id, key, rec)
	t.total.Add(sum)
	old, existed := t.Put(key, encodedRecord[T](text))
	if existed {
		t.total.Sub(t.hasher.hashEncoded(t.id, key, string(old)))
	}
	return existed
}

// RemoveRecord deletes the record for key, if any.
func (t *encodedTable[T]) RemoveRecord(key []byte) {
	if old, existed := t.Remove(key); existed {
		t.total.Sub(t.hasher.hashEncoded(t.id, key, string(old)))
	}
}

package btree

// Journal is an undo log for writes to several trees. The zero value is an empty journal.
type Journal struct{ undo []func() }

// Mark returns the current position in the journal, for use with Undo.
func (j *Journal) Mark() int { return len(j.undo) }

// Record adds the function that reverts a write outside the trees.
func (j *Journal) Record(undo func()) { j.undo = append(j.undo, undo) }

// Undo reverts all writes made after mark, newest first.
func (j *Journal) Undo(mark int) {
	for i := len(j.undo) - 1; i >= mark; i-- {
		j.undo[i]()
		j.undo[i] = nil
	}
	j.undo = j.undo[:mark]
}

// Editor modifies one tree and records the writes in a Journal that other editors may share. It
// starts a transaction lazily, on the first write.
type Editor[V any] struct {
	base    *Tree[V]
	txn     *Txn[V]
	journal *Journal
}

// NewEditor returns an editor for base. If j is nil, writes cannot be undone.
func NewEditor[V any](base *Tree[V], j *Journal) Editor[V] { return Editor[V]{base: base, journal: j} }

// Base returns the tree as it was before any writes.
func (e *Editor[V]) Base() *Tree[V] { return e.base }

// Len returns the number of entries.
func (e *Editor[V]) Len() int {
	if e.txn == nil {
		return e.base.size
	}
	return e.txn.size
}

// Get returns the value for key and whether the key exists.
func (e *Editor[V]) Get(key []byte) (V, bool) { return e.Root().Get(key) }

// Root returns the current root node for iteration. The editor must not be written to during the
// iteration.
func (e *Editor[V]) Root() *Node[V] {
	if e.txn == nil {
		return e.base.root
	}
	return e.txn.root
}

func (e *Editor[V]) ensureTxn() {
	if e.txn == nil {
		e.txn = NewTxn(e.base)
	}
}

// View returns the tree with the writes so far. The result is valid only until the next write or undo.
func (e *Editor[V]) View() *Tree[V] { return &Tree[V]{root: e.Root(), size: e.Len()} }

// Put sets the value for key, and returns the previous value and whether the key existed. The
// caller must not modify key afterwards.
func (e *Editor[V]) Put(key []byte, value V) (V, bool) {
	e.ensureTxn()
	old, existed := e.txn.Insert(key, value)
	switch {
	case e.journal == nil:
	case existed:
		e.journal.undo = append(e.journal.undo, func() { e.txn.Insert(key, old) })
	default:
		e.journal.undo = append(e.journal.undo, func() { e.txn.Delete(key) })
	}
	return old, existed
}

// Remove deletes key, and returns its value and whether the key existed.
func (e *Editor[V]) Remove(key []byte) (V, bool) {
	old, existed := e.Get(key)
	if !existed {
		return old, false
	}
	e.ensureTxn()
	e.txn.Delete(key)
	if e.journal != nil {
		e.journal.undo = append(e.journal.undo, func() { e.txn.Insert(key, old) })
	}
	return old, true
}

// ValuesWithPrefix returns up to limit values whose keys start with prefix, in key order. A limit
// of -1 returns all values. The result is a copy, so the caller may write while ranging over the
// result.
func (e *Editor[V]) ValuesWithPrefix(prefix []byte, limit int) (out []V) {
	for _, v := range e.Root().WithPrefix(prefix) {
		if len(out) == limit {
			break
		}
		out = append(out, v)
	}
	return out
}

// Commit returns the tree with all writes applied. If nothing was written, Commit returns the base
// tree itself.
func (e *Editor[V]) Commit() *Tree[V] {
	if e.txn == nil {
		return e.base
	}
	return e.txn.Commit()
}

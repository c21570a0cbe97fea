package raftstore

import (
	"bufio"
	"bytes"
	"io"

	"llmos/fsm"
	"llmos/fsm/state"
)

// headBytes is the beginning of a snapshot by which it is known again: it holds the header, with the index and the state hash.
const headBytes = 8 << 10

// Once spares a server that starts the second reading of its snapshot: OpenSnapshots has it checked, and then Raft has it
// restored. The zero value is ready.
type Once struct {
	head  []byte
	state *state.State
}

// Check reads a snapshot, and keeps its state for the next Read.
func (o *Once) Check(r io.Reader) (err error) {
	in, head := headOf(r)
	o.head = head
	o.state, err = fsm.ReadBy(in, decodeBeside)
	return err
}

// Read gives the state of a snapshot, as fsm.Read does.
func (o *Once) Read(r io.Reader) (*state.State, error) {
	in, head := headOf(r)
	kept := *o
	if *o = (Once{}); kept.state != nil && bytes.Equal(head, kept.head) {
		return kept.state, nil
	}
	return fsm.ReadBy(in, decodeBeside)
}

func headOf(r io.Reader) (all io.Reader, head []byte) {
	in := bufio.NewReaderSize(r, headBytes)
	head, _ = in.Peek(headBytes) // who reads on meets the error
	return in, bytes.Clone(head)
}

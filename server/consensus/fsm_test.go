package consensus

import (
	"strings"
	"testing"

	"github.com/hashicorp/raft"
	"google.golang.org/protobuf/encoding/protowire"

	"llmos/fsm"
)

func TestUndecodableEntryHaltsStateMachine(t *testing.T) {
	future := protowire.AppendTag(nil, 999, protowire.BytesType)
	future = protowire.AppendBytes(future, nil)
	entry := protowire.AppendBytes(protowire.AppendTag(nil, 3, protowire.BytesType), future)
	for name, row := range map[string]struct {
		data      []byte
		wantError string
	}{
		"garbage":             {[]byte{0xff, 0xff, 0xff}, "cannot decode"},
		"a newer version's":   {entry, "does not support (field 999)"},
		"one without command": {protowire.AppendBytes(protowire.AppendTag(nil, 3, protowire.BytesType), nil), "does not support"},
	} {
		var fatalErrors []error
		a := &fsmAdapter{fsm: fsm.New(), beforeVersionRaise: func(uint32) error { return nil }, fatal: func(err error) { fatalErrors = append(fatalErrors, err) }}
		if got := a.Apply(&raft.Log{Index: 1, Type: raft.LogCommand, Data: row.data}); got != nil {
			t.Errorf("%s: Apply() of an undecodable entry = %v, want nil", name, got)
		}
		if got := a.Apply(&raft.Log{Index: 2, Type: raft.LogCommand}); got != nil {
			t.Errorf("%s: Apply() of the next entry returned a result, want nil from a halted state machine", name)
		}
		if _, err := a.Snapshot(); err == nil {
			t.Errorf("%s: Snapshot() of a halted state machine succeeded, want an error", name)
		}
		if len(fatalErrors) != 1 || !strings.Contains(fatalErrors[0].Error(), row.wantError) {
			t.Errorf("%s: fatal errors = %v, want one that contains %q", name, fatalErrors, row.wantError)
		}
	}
}

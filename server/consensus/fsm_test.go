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
		data []byte
		says string
	}{
		"garbage":             {[]byte{0xff, 0xff, 0xff}, "cannot decode"},
		"a newer version's":   {entry, "does not support (field 999)"},
		"one without command": {protowire.AppendBytes(protowire.AppendTag(nil, 3, protowire.BytesType), nil), "does not support"},
	} {
		var told []error
		a := &fsmAdapter{fsm: fsm.New(), beforeVersionRaise: func(uint32) error { return nil }, fatal: func(err error) { told = append(told, err) }}
		if got := a.Apply(&raft.Log{Index: 1, Type: raft.LogCommand, Data: row.data}); got != nil {
			t.Errorf("%s: applied as %v", name, got)
		}
		if got := a.Apply(&raft.Log{Index: 2, Type: raft.LogCommand}); got != nil {
			t.Errorf("%s: the next entry was applied", name)
		}
		if _, err := a.Snapshot(); err == nil {
			t.Errorf("%s: a snapshot was taken of a halted state", name)
		}
		if len(told) != 1 || !strings.Contains(told[0].Error(), row.says) {
			t.Errorf("%s: told %v", name, told)
		}
	}
}

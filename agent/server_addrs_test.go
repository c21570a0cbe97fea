package agent

import (
	"errors"
	"slices"
	"testing"
)

func TestServerListIsUniqueWithLeaderFirst(t *testing.T) {
	var saves int
	b := &serverAddrBook{joinAddrs: []string{"a", "b"}, gossipAddrs: func() []string { return []string{"b", "c"} }, log: discardLogger,
		save: func([]string) error { saves++; return nil }}
	b.saveServerAddrs([]string{"d", "a"})
	b.saveServerAddrs([]string{"a", "d"})
	if saves != 1 {
		t.Errorf("saveServerAddrs() saved the same addresses %d times, want 1", saves)
	}
	b.setLeader("c")
	got := b.candidates()
	seen := map[string]bool{}
	for _, addr := range got {
		seen[addr] = true
	}
	if len(got) != 4 || len(seen) != 4 || got[0] != "c" {
		t.Errorf("candidates() = %v, want 4 unique addresses with the leader c first", got)
	}
}

func TestSavingServerAddressesIsRetried(t *testing.T) {
	writes := 0
	b := &serverAddrBook{log: discardLogger, save: func([]string) error {
		if writes++; writes == 1 {
			return errors.New("disk full")
		}
		return nil
	}}
	addrs := []string{"a"}
	for i, want := range []int{1, 2, 2} { // The first write fails. The third call needs no write.
		b.saveServerAddrs(addrs)
		if writes != want {
			t.Errorf("saveServerAddrs() call %d: %d writes so far, want %d", i+1, writes, want)
		}
		if got := b.candidates(); !slices.Equal(got, addrs) {
			t.Errorf("after saveServerAddrs() call %d: candidates() = %v, want %v", i+1, got, addrs)
		}
	}
}

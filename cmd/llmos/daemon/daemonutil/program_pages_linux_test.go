package daemonutil

import (
	"fmt"
	"slices"
	"testing"
)

func TestOnlyUnmodifiedPagesOfTheProgramAreUnmapped(t *testing.T) {
	smaps := ""
	for _, m := range []struct {
		header          string
		anonymous, swap int
	}{
		{"1000-2000 r-xp 00000000 fe:00 77 /opt/my llmos (deleted)", 0, 0},
		{"2000-3000 r--p 00001000 fe:00 77 /opt/my llmos (deleted)", 0, 0},
		{"3000-4000 r--p 00002000 fe:00 77 /opt/my llmos (deleted)", 4, 0}, // relocated
		{"4000-5000 r--p 00003000 fe:00 77 /opt/my llmos (deleted)", 0, 4}, // relocated and swapped out
		{"5000-6000 rw-p 00004000 fe:00 77 /opt/my llmos (deleted)", 0, 0},
		{"6000-7000 r--s 00000000 fe:00 78 /var/lib/llmos/raft.db", 0, 0},
		{"7000-8000 r--p 00000000 00:00 0", 0, 0},
	} {
		smaps += fmt.Sprintf("%s\nRss: 4 kB\nAnonymous: %d kB\nSwap: %d kB\nVmFlags: rd ex mr mw me\n", m.header, m.anonymous, m.swap)
	}
	if got, want := cleanProgramMappings(smaps, 0x1800), []mapping{{0x1000, 0x2000}, {0x2000, 0x3000}}; !slices.Equal(got, want) {
		t.Errorf("cleanProgramMappings() = %x, want %x", got, want)
	}
	if got := cleanProgramMappings(smaps, 0x7800); got != nil {
		t.Errorf("cleanProgramMappings() for code in anonymous memory = %x, want none", got)
	}
}

package xid

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// defaultActionByAdvice maps each of NVIDIA's recommendations to the default llmos action, as
// xids.txt documents.
var defaultActionByAdvice = map[string]Action{"restart app": ActionStopTask, "ignore": ActionIgnore, "reset": ActionNeedsReset, "reboot": ActionDrainNode,
	"support": ActionDrainDevice, "workflow": ActionDrainDevice, "none": ActionIgnore, "check": ActionDrainDevice, "update": ActionDrainDevice}

// TestXIDTableCoversEveryXIDThatNVIDIALists checks that the table has a row for every XID that
// NVIDIA lists, and that each row that deviates from NVIDIA's advice has a rationale.
func TestXIDTableCoversEveryXIDThatNVIDIALists(t *testing.T) {
	const listed = 176 // Driver 595 defines this many XID codes.
	if len(builtinEntries()) != listed {
		t.Errorf("builtinEntries() has %d XID codes, want %d", len(builtinEntries()), listed)
	}
	for i, x := range builtinEntries() {
		usual, known := defaultActionByAdvice[x.Advice]
		switch {
		case x.Code != uint32(i+1):
			t.Fatalf("row %d of the XID table has code %d, want the row number", i+1, x.Code)
		case x.Meaning == "" || x.Overridden || !known:
			t.Errorf("the XID table has the row %+v, want a meaning, known advice and no override", x)
		case (x.Action == usual) != (x.Rationale == ""):
			t.Errorf("XID %d has NVIDIA's advice %q, the action %q and the rationale %q; want a rationale exactly if they differ",
				x.Code, x.Advice, x.Action, x.Rationale)
		}
	}
	var none Table
	for code, want := range map[uint32]Action{13: ActionIgnore, 31: ActionIgnore, 48: ActionNeedsReset, 74: ActionDrainDevice, 79: ActionDrainNode,
		94: ActionRestartTask, 173: ActionDrainNode, 174: ActionIgnore, 175: ActionNeedsReset, 176: ActionIgnore, 999: ActionDrainDevice} {
		if got := none.Lookup(code); got.Action != want || got.Overridden {
			t.Errorf("Lookup(%d) has the action %v, want the default %v", code, got.Action, want)
		}
	}
	if got := none.Lookup(79).String(); got != "XID 79 (GPU has fallen off the bus)" {
		t.Errorf("Lookup(79).String() = %q, want \"XID 79 (GPU has fallen off the bus)\"", got)
	}
}

// TestXIDAdviceMatchesNVSentinel compares the table with the mapping in NVIDIA's NVSentinel
// (distros/kubernetes/nvsentinel/charts/gpu-health-monitor/xiderrorsmapping.csv). Later versions of
// NVIDIA's catalog give different advice for XIDs 108 and 160.
func TestXIDAdviceMatchesNVSentinel(t *testing.T) {
	for advice, codes := range map[string][]uint32{
		"restart app": {8, 11, 13, 25, 31, 32, 39, 40, 41, 60, 68, 69, 70, 71, 72, 75, 76, 77, 80, 82, 83, 84, 85, 86, 88, 89, 94, 96, 97, 98, 99, 100, 101, 102,
			103, 104, 105, 126, 127, 128, 129, 130, 131, 132, 133, 134, 135, 139},
		"ignore": {14, 37, 38, 43, 44, 63, 66, 67, 92, 93, 106, 107, 121, 137, 141, 152, 153, 157, 161},
		"reset":  {46, 62, 64, 95, 109, 110, 119, 120, 136, 140, 143, 155, 156, 158},
		"reboot": {79, 151},
	} {
		var ours []uint32
		for _, x := range builtinEntries() {
			if x.Advice == advice && x.Code != 108 && x.Code != 160 {
				ours = append(ours, x.Code)
			}
		}
		if !slices.Equal(ours, codes) {
			t.Errorf("the XID table gives the advice %q for %v, want NVSentinel's codes %v", advice, ours, codes)
		}
	}
}

func TestMalformedXIDTableRowsAreRejected(t *testing.T) {
	for _, line := range []string{"1 | reset | needs reset | a", "2-1 | reset | needs reset | a |", "x | reset | needs reset | a |", "1 | reset | explode | a |"} {
		if _, _, _, err := parseBuiltinLine(line); err == nil {
			t.Errorf("parseBuiltinLine(%q) succeeded, want an error", line)
		}
	}
}

func TestConfiguredOverridesReplaceDefaultXIDActions(t *testing.T) {
	path := filepath.Join(t.TempDir(), "xid.yaml")
	if err := os.WriteFile(path, []byte("# ours\n---\n79: needs reset  # we reset them over IPMI\n31: \"restart-task\"\n\n777=ignore\nunknown: ignore\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	for _, spec := range []string{path, "79=needs reset, 31=restart_task,777=ignore,unknown=ignore"} {
		table, err := ParseOverrides(t.Context(), spec)
		if err != nil {
			t.Fatal(err)
		}
		for code, want := range map[uint32]Action{79: ActionNeedsReset, 31: ActionRestartTask, 777: ActionIgnore, 999: ActionIgnore, 48: ActionNeedsReset} {
			if x := table.Lookup(code); x.Action != want || x.Overridden != (code != 48) {
				t.Errorf("Lookup() with the overrides %q = %+v, want the action %v", spec, x, want)
			}
		}
		rows := table.Entries()
		if len(rows) != len(builtinEntries())+1 || rows[len(rows)-1].Code != 777 || table.DefaultAction() != ActionIgnore {
			t.Errorf("Entries() has %d rows that end with %+v, want the built-in rows plus XID 777, and the default action ignore",
				len(rows), rows[len(rows)-1])
		}
	}
	if table, err := ParseOverrides(t.Context(), "  "); err != nil || len(table.Entries()) != len(builtinEntries()) || table.DefaultAction() != ActionDrainDevice {
		t.Errorf("ParseOverrides() of blank text returned the error %v, want the unchanged built-in table", err)
	}
	bad := filepath.Join(t.TempDir(), "bad")
	if err := os.WriteFile(bad, []byte("79=drain node\n48=explode\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	for spec, want := range map[string]string{
		"/no/such/file":     `xid-actions: the file "/no/such/file" does not exist (hint: ` + overrideHint + ")",
		bad:                 "line 2: xid-actions: " + bad + `:2: unknown XID action "explode" (hint: ` + overrideHint + ")",
		"79=":               `unknown XID action ""`,
		"x=ignore":          `invalid XID code "x"`,
		"0=ignore":          `invalid XID code "0"`,
		"5=ignore,79":       `"79" has no action`,
		"5=ignore,5=ignore": "XID 5 is listed twice",
	} {
		if _, err := ParseOverrides(t.Context(), spec); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("ParseOverrides(%q) returned %v, want an error that contains %q", spec, err, want)
		}
	}
}

package dirtree

import "testing"

func TestNamesThatAPlatformCannotStoreAreRejected(t *testing.T) {
	for _, c := range []struct {
		name            string
		darwin, windows bool // whether the platform stores the name next to d/readme
	}{
		{"d/model.bin", true, true}, {"d/console.log", true, true}, {"d/README", false, false},
		{"d/12:30.log", true, false}, {`d/..\..\x`, true, false}, {"d/a?", true, false}, {"d/end.", true, false},
		{"d/end ", true, false}, {"d/aux.c", true, false}, {"d/COM1/x", true, false},
	} {
		for goos, want := range map[string]bool{"linux": true, "darwin": c.darwin, "windows": c.windows} {
			if err := checkEntriesOn(goos, []Entry{{Path: "d/readme"}, {Path: c.name}}); (err == nil) != want {
				t.Errorf("checkEntriesOn() for %q on %s = %v, want accepted = %v", c.name, goos, err, want)
			}
		}
	}
}

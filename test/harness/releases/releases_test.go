package releases

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
)

func TestManualListsEveryRelease(t *testing.T) {
	want := "| Release (commit) | State version |\n|---|---|\n"
	for _, r := range slices.Backward(All()) {
		note := ""
		switch r {
		case Latest():
			note = " (the latest release)"
		case First():
			note = " (the first release)"
		}
		want += fmt.Sprintf("| `%s`%s | %d |\n", r.Commit, note, r.StateVersion)
	}
	const page = "../../../docs/admin/recovery.md"
	text, err := os.ReadFile(page)
	if err != nil {
		t.Fatal(err)
	}
	if !strings.Contains(string(text), want+"\n") {
		t.Errorf("%s does not list the releases of releases.txt, want this table:\n%s", page, want)
	}
}

func TestReleasesAreOrderedByStateVersion(t *testing.T) {
	if versions := StateVersions(); !slices.IsSorted(versions) {
		t.Errorf("StateVersions() = %v, want ascending versions", versions)
	}
}

func TestEveryReleaseHasCompatibilityData(t *testing.T) {
	for _, r := range All() {
		logs := fmt.Sprintf("../../../fsm/testdata/v%d/released.binpb", r.StateVersion)
		archive := "../../upgrade/testdata/" + r.Commit + ".tar.gz"
		for _, file := range []string{logs, archive} {
			if _, err := os.Stat(file); err != nil {
				t.Errorf("release %s lacks test data: %v; the package comment explains how to record the data", r.Commit, err)
			}
		}
	}
}

package releases

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"

	"llmos"
	"llmos/fsm"
)

func TestChangelogListsEveryRelease(t *testing.T) {
	const page = "../../../CHANGELOG.md"
	text, err := os.ReadFile(page)
	if err != nil {
		t.Fatal(err)
	}
	for _, r := range All() {
		isRow := func(line string) bool {
			namesRelease := strings.HasPrefix(line, "| "+r.Number) && strings.Contains(line, r.Commit)
			return namesRelease && strings.Contains(line, fmt.Sprintf("| %d |", r.StateVersion))
		}
		if !slices.ContainsFunc(strings.Split(string(text), "\n"), isRow) {
			t.Errorf("%s has no row for the release %+v", page, r)
		}
	}
}

func TestVersionNamesTheStateVersion(t *testing.T) {
	if want := fmt.Sprintf("0.%d.", fsm.StateVersion); !strings.HasPrefix(llmos.Version(), want) {
		t.Errorf("the file VERSION has %q, want a number that starts with %s", llmos.Version(), want)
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

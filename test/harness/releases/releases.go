// Package releases lists the releases of llmos for the compatibility tests and the benchmarks.
//
// To add a release:
//
//  1. Append a row to releases.txt, and raise the number in the file VERSION.
//  2. Add the release to the table in CHANGELOG.md, and start the next section there.
//  3. Record its logs with TestGenerateCompatibilityTestdataForRelease in package fsm.
//  4. Record its data directories with TestGenerateDataDirFixtureForRelease,
//     TestGenerateDataDirFixtureWithLongTail and TestGenerateDataDirFixtureWithContent in test/upgrade.
package releases

import (
	_ "embed"
	"fmt"
	"slices"
	"strings"
)

//go:embed releases.txt
var table string

// Release is a released commit.
type Release struct {
	Commit       string // abbreviated hash
	Number       string // such as 0.9.0
	StateVersion uint32 // the minor part of Number
	ShimDir      string // directory from which the llmos binary embeds the shim; empty if the release has no separate shim
}

// All returns the releases, oldest first. It panics if the table has an invalid row.
func All() []Release {
	var all []Release
	for row := range strings.Lines(table) {
		if strings.HasPrefix(row, "#") {
			continue
		}
		var r Release
		_, err := fmt.Sscanln(row, &r.Commit, &r.Number, &r.ShimDir)
		if err == nil {
			_, err = fmt.Sscanf(r.Number, "0.%d.", &r.StateVersion)
		}
		if err != nil {
			panic(fmt.Sprintf("releases.txt has the invalid row %q: %v", row, err))
		}
		if r.ShimDir == "-" {
			r.ShimDir = ""
		}
		all = append(all, r)
	}
	return all
}

// First returns the oldest release.
func First() Release { return All()[0] }

// Latest returns the newest release.
func Latest() Release {
	all := All()
	return all[len(all)-1]
}

// FirstWithStateVersion returns the oldest release that has the given state version. It panics if
// no release has that version.
func FirstWithStateVersion(version uint32) Release {
	for _, r := range All() {
		if r.StateVersion == version {
			return r
		}
	}
	panic(fmt.Sprintf("no release has state version %d", version))
}

// StateVersions returns the released state versions in ascending order, without duplicates.
func StateVersions() []uint32 {
	var versions []uint32
	for _, r := range All() {
		versions = append(versions, r.StateVersion)
	}
	return slices.Compact(versions)
}

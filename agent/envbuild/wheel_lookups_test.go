package envbuild

import (
	"path/filepath"
	"testing"
)

func TestWheelIsOutdatedIfALookupHasAnotherResult(t *testing.T) {
	for lookup, file := range map[string]string{
		"module:plain":          "plain.py",
		"module:folder":         "folder/__init__.py",
		"module:native":         "native.cpython-311-x86_64-linux-gnu.so",
		"module:nvidia.cudnn":   "nvidia/cudnn/__init__.py",
		"distribution:Py.Arrow": "py_arrow-1.2.dist-info/METADATA",
	} {
		t.Run(lookup, func(t *testing.T) {
			absent := writeFiles(t, "site/nvidia/other.py", "")
			unrelated := writeFiles(t, "site/nvidia/other.py", "", "site/more.py", "", "site/more-1.dist-info/METADATA", "")
			present := writeFiles(t, "site/"+file, "")
			matches := func(built, current string) bool {
				request := wheelRequest{Path: []string{filepath.Join(built, "site")}}
				record, err := (&wheelServer{root: built}).newRecord(request, observations{lookups: parseLookups([]string{lookup})})
				if err != nil {
					t.Fatal(err)
				}
				return (&wheelServer{root: current}).matchesEnvironment(record, []string{filepath.Join(current, "site")})
			}
			if matches(absent, present) {
				t.Error("the wheel is reused after the package was added")
			}
			if matches(present, absent) {
				t.Error("the wheel is reused after the package was removed")
			}
			if !matches(absent, unrelated) {
				t.Error("the wheel is not reused after another package was added")
			}
		})
	}
}

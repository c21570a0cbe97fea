package main

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// TestEveryMutantMatchesSourceAndNamesExistingTest checks that each mutant still matches the source
// code and names a test that exists.
func TestEveryMutantMatchesSourceAndNamesExistingTest(t *testing.T) {
	const root = "../../.."
	all, err := loadMutants(root)
	if err != nil || len(all) == 0 {
		t.Fatalf("loadMutants() = %d mutants, %v; want at least one", len(all), err)
	}
	for _, m := range all {
		if _, err := m.mutatedSource(root); err != nil {
			t.Errorf("mutant %s: mutatedSource() = %v, want nil", m.name, err)
		}
		files, _ := filepath.Glob(filepath.Join(root, m.pkg, "*_test.go"))
		if !slices.ContainsFunc(files, func(file string) bool {
			text, _ := os.ReadFile(file)
			return strings.Contains(string(text), "\nfunc "+m.test+"(")
		}) {
			t.Errorf("mutant %s: package %s has no test %s, want the mutant to name an existing test", m.name, m.pkg, m.test)
		}
	}
}

func TestMutantOutcomeIsClassifiedFromGoTestOutput(t *testing.T) {
	for output, want := range map[string]outcome{
		"=== RUN   TestA\n--- PASS: TestA (0.00s)\n":                                  passed,
		"=== RUN   TestA\n--- FAIL: TestA (0.00s)\n    --- PASS: TestA/b (0.00s)\n":   failed,
		"=== RUN   TestA\n--- SKIP: TestA (0.00s)\nPASS\n":                            skipped,
		"=== RUN   TestA\npanic: test timed out after 10s\n":                          timedOut,
		"./a.go:1:1: undefined: b\nFAIL\tllmos/a [build failed]\n":                    notRun,
		"testing: warning: no tests to run\nPASS\nok  \tllmos/a\t[no tests to run]\n": notRun,
	} {
		if got := classify("TestA", output); got != want {
			t.Errorf("classify(%q) = %q, want %q", output, got, want)
		}
	}
}

package main

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"
)

// testTimeout limits a test that is not expected to hang.
const testTimeout = 15 * time.Minute

// outcome is the result of one run of a test.
type outcome string

const (
	passed   outcome = "passed"
	failed   outcome = "failed"
	timedOut outcome = "timed out"
	skipped  outcome = "was skipped"
	notRun   outcome = "did not compile or did not start"
)

// classify returns the outcome of a test from the output of `go test -v`.
func classify(test, output string) outcome {
	hasLine := func(prefix string) bool { return strings.Contains("\n"+output, "\n"+prefix) }
	switch {
	case hasLine("--- FAIL: " + test + " "):
		return failed
	case hasLine("--- PASS: " + test + " "):
		return passed
	case hasLine("--- SKIP: " + test + " "):
		return skipped
	case hasLine("=== RUN   "+test+"\n") && hasLine("panic: test timed out"):
		return timedOut
	}
	return notRun
}

// check returns an error unless the mutant's test passes without the mutation and fails with the
// mutation. passing records the tests that have passed, because many mutants share a test.
func (m mutant) check(root string, passing map[string]bool) error {
	dir, err := os.MkdirTemp("", "llmos-mutant-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	overlay, err := m.writeOverlay(root, dir)
	if err != nil {
		return err
	}
	test := m.pkg + "." + m.test
	if !passing[test] {
		if got, output := m.runTest(root, ""); got != passed {
			return fmt.Errorf("without the mutation, the test %s\n%s", got, output)
		}
		passing[test] = true
	}
	if got, output := m.runTest(root, overlay); got != failed && (got != timedOut || m.hang == 0) {
		return fmt.Errorf("with the mutation, the test %s\n%s", got, output)
	}
	return nil
}

// writeOverlay writes the mutated source file and an overlay file to dir. It returns the path of
// the overlay file.
func (m mutant) writeOverlay(root, dir string) (string, error) {
	source, err := m.mutatedSource(root)
	if err != nil {
		return "", err
	}
	mutated, overlay := filepath.Join(dir, "mutated.go"), filepath.Join(dir, "overlay.json")
	data, err := json.Marshal(map[string]map[string]string{"Replace": {filepath.Join(root, m.file): mutated}})
	if err != nil {
		return "", err
	}
	return overlay, errors.Join(os.WriteFile(mutated, []byte(source), 0o600), os.WriteFile(overlay, data, 0o600))
}

// runTest runs the mutant's test. An empty overlay selects the unchanged source.
func (m mutant) runTest(root, overlay string) (outcome, string) {
	cmd := exec.Command("go", "test", "-v", "-count=1", "-vet=off", "-overlay="+overlay, "-exec", filepath.Join(root, "test/isolate"),
		"-timeout", cmp.Or(m.hang, testTimeout).String(), "-run", "^"+m.test+"$", "./"+m.pkg)
	switch {
	case m.seeds == "":
	case overlay == "":
		cmd.Args = append(cmd.Args, "-short")
	default:
		cmd.Args = append(cmd.Args, "-failfast", "-simulation.shrink=0", "-simulation.seeds="+m.seeds)
	}
	cmd.Dir = root
	// A failed property test must not spend time on shrinking or write a file into the source tree.
	cmd.Env = append(os.Environ(), "RAPID_NOFAILFILE=true", "RAPID_SHRINKTIME=1ms")
	output, err := cmd.CombinedOutput()
	if err != nil {
		output = fmt.Appendln(output, err)
	}
	return classify(m.test, string(output)), string(output)
}

package reference

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

func TestPythonSDKReferenceIsUpToDate(t *testing.T) {
	python, err := exec.LookPath("python3")
	if err != nil {
		t.Skip("python3 is not installed")
	}
	const script = "python_api.py"
	sdk := filepath.Join(repositoryRoot, "agent/sdk/python/src/llmos")
	// Go reuses a cached test result unless a file that the test process itself accessed has changed.
	sources, _ := filepath.Glob(filepath.Join(sdk, "*.py"))
	for _, file := range append(sources, script) {
		if _, err := os.Stat(file); err != nil {
			t.Fatal(err)
		}
	}
	var stderr strings.Builder
	cmd := exec.Command(python, script, sdk)
	cmd.Stderr = &stderr
	reference, err := cmd.Output()
	if err != nil {
		t.Fatalf("%s failed with %v, want success:\n%s", script, err, &stderr)
	}
	checkGeneratedRegion(t, "python-sdk.md", "api", string(reference))
}

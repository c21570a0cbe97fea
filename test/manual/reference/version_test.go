package reference

import (
	"os"
	"regexp"
	"testing"

	"llmos"
)

// TestSDKHasTheVersionNumber checks a copy of the number, because tasks get only the SDK's Python files.
func TestSDKHasTheVersionNumber(t *testing.T) {
	const file = "../../agent/sdk/python/src/llmos/_version.py" // relative to docs/reference
	text, err := os.ReadFile(referencePath(file))
	if err != nil {
		t.Fatal(err)
	}
	assignment := regexp.MustCompile(`(?m)^__version__ = "[^"]*"`)
	if !assignment.Match(text) {
		t.Fatalf("%s does not set __version__", file)
	}
	checkGeneratedFileIsCurrent(t, file, assignment.ReplaceAllString(string(text), `__version__ = "`+llmos.Version()+`"`))
}

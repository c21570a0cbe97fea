package sdk

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"llmos/proto/limits"
)

// TestPythonSDKProgressLimitsMatchServerLimits checks that the Python SDK rejects exactly the progress
// values that the servers would drop.
func TestPythonSDKProgressLimitsMatchServerLimits(t *testing.T) {
	source, err := os.ReadFile("python/src/llmos/_report.py")
	if err != nil {
		t.Fatal(err)
	}
	for _, want := range []string{
		fmt.Sprintf("_MAX_METRICS = %d\n", limits.ProgressValues),
		fmt.Sprintf("_MAX_NAME_BYTES = %d\n", limits.ProgressNameBytes),
	} {
		if !strings.Contains(string(source), want) {
			t.Errorf("_report.py does not contain %q", want)
		}
	}
}

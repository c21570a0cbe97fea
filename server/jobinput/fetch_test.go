package jobinput

import (
	"testing"

	pb "llmos/proto/llmos/v1"
)

func TestHubImportOnAnOlderNodePrintsAWarning(t *testing.T) {
	for url, want := range map[string]string{
		"hf://acme/tiny": "warning: hf://acme/tiny may lack weight files, because the importing node runs an older llmos release " +
			"that also omits files that are not duplicates; upgrade the agents, and run the command again",
		"hf://datasets/acme/rows@v1/en": "warning: the importing node runs an older llmos release, which reads v1/en as a revision " +
			"and selects no path; upgrade the agents, and run the command again",
		"hf://datasets/acme/rows": "",
		"s3://bucket/rows":        "",
	} {
		if got := DescribeOmittedFiles(url, &pb.FetchProgress{Source: "import " + url}); got != want {
			t.Errorf("DescribeOmittedFiles(%q) = %q, want %q", url, got, want)
		}
	}
}

func TestRevisionsOfARepositoryAreImportedOnOneNode(t *testing.T) {
	for url, want := range map[string]bool{"hf://acme/tiny@v2": true, "hf://models/acme/tiny/onnx": true, "hf://acme/tiny:Q8_0": true, "hf://acme/large": false} {
		if got := importPlacementKey(url) == importPlacementKey("hf://acme/tiny"); got != want {
			t.Errorf("%s has the placement key of hf://acme/tiny: %t, want %t", url, got, want)
		}
	}
}

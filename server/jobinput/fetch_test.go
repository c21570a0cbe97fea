package jobinput

import (
	"testing"
)

func TestRevisionsOfARepositoryAreImportedOnOneNode(t *testing.T) {
	for url, want := range map[string]bool{"hf://acme/tiny@v2": true, "hf://models/acme/tiny/onnx": true, "hf://acme/tiny:Q8_0": true, "hf://acme/large": false} {
		if got := importPlacementKey(url) == importPlacementKey("hf://acme/tiny"); got != want {
			t.Errorf("%s has the placement key of hf://acme/tiny: %t, want %t", url, got, want)
		}
	}
}

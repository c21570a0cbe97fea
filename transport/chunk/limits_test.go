package chunk

import "testing"

func TestManifestLimitAllowsTheLargestContent(t *testing.T) {
	const maxPathTextBytes = 64 << 20 // the most that a release has put in a manifest
	// Each file can end with a short chunk.
	chunks := maxContentBytes/MaxSize + MaxEntries
	if need := chunks*int64(len(Sum{})) + 2*maxPathTextBytes; need > MaxManifestBytes {
		t.Errorf("a manifest of %d bytes of content needs %d bytes, want at most MaxManifestBytes (%d)", maxContentBytes, need, MaxManifestBytes)
	}
}

package nodestatus

import (
	"strings"
	"testing"
)

func TestNodeNameIsDerivedFromHostname(t *testing.T) {
	long := strings.Repeat("a", 80)
	for _, c := range []struct{ host, name, other string }{
		{"gpu-1", "gpu-1", "gpu-1-9e4f"},
		{"raspberrypi", "raspberrypi", "raspberrypi-9e4f"},
		{"büro-pc", "buero-pc", "buero-pc-9e4f"},
		{"gpu1.lab.example", "gpu1.lab.example", "gpu1.lab.example-9e4f"},
		{"My Mac's", "My-Mac-s", "My-Mac-s-9e4f"},
		{"сервер", "node", "node-9e4f"},
		{"", "node", "node-9e4f"},
		{long, long[:63], long[:58] + "-9e4f"},
	} {
		name := NodeNameFromHostname(c.host)
		if other := DisambiguateNodeName(name, "n-0669ee659e4f"); name != c.name || other != c.other || !IsValidNodeName(name) || !IsValidNodeName(other) {
			t.Errorf("hostname %q gives the node names %q and %q, want the valid names %q and %q", c.host, name, other, c.name, c.other)
		}
	}
	for _, wrong := range []string{"", "-a", "a-", "a b", "ü", long} {
		if IsValidNodeName(wrong) {
			t.Errorf("IsValidNodeName(%q) = true, want false", wrong)
		}
	}
}

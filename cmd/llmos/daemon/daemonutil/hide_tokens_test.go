package daemonutil

import (
	"strings"
	"testing"
)

func TestMaskTokens(t *testing.T) {
	stars := strings.Repeat("*", len(exampleToken))
	for _, c := range []struct{ previous, text, want string }{
		{"--token", "short", "*****"},
		{"", "--token=short", "--token=*****"},
		{"", "LLMOS_TOKEN=short", "LLMOS_TOKEN=*****"},
		{"login", exampleToken, stars},
		{"", "A=x '" + exampleToken + "' " + exampleToken, "A=x '" + stars + "' " + stars},
		{"--join", "llmos1.gpu.lab.example.org:7300", "llmos1.gpu.lab.example.org:7300"},
		{"", "--token-file=agent.token", "--token-file=agent.token"},
		{"--token", "", ""},
	} {
		text := []byte(c.text)
		if masked := maskTokens(text, c.previous); string(text) != c.want || masked != (c.want != c.text) {
			t.Errorf("maskTokens(%q, %q) = %t and left %q, want %q", c.text, c.previous, masked, text, c.want)
		}
	}
}

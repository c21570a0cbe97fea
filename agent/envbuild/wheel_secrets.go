package envbuild

import (
	"os"
	"path/filepath"
	"slices"
	"strings"

	"llmos/agent/envspec"
)

// buildSecrets keeps the values of a build's secrets out of the keys and records of wheels.
type buildSecrets struct {
	values       []string
	replacements []string // pairs for strings.NewReplacer
}

// readSecrets reads a task's directory of secrets. version identifies the versions of all secrets.
func readSecrets(dir, version string) (s buildSecrets) {
	entries, _ := os.ReadDir(dir) // a job without secrets has no directory
	for _, e := range entries {
		text, _ := os.ReadFile(filepath.Join(dir, e.Name())) // the build cannot read the file either
		if value := strings.TrimSpace(string(text)); value != "" {
			s.values = append(s.values, value)
			s.replacements = append(s.replacements, value, envspec.Digest(e.Name(), version))
		}
	}
	return s
}

// redact replaces each secret in text with a digest of the secret's name and version.
func (s buildSecrets) redact(text string) string {
	return strings.NewReplacer(s.replacements...).Replace(text)
}

// hasPart reports whether a secret contains text.
func (s buildSecrets) hasPart(text string) bool {
	return slices.ContainsFunc(s.values, func(value string) bool { return strings.Contains(value, text) })
}

// occurIn reports whether text contains a secret.
func (s buildSecrets) occurIn(text string) bool {
	return slices.ContainsFunc(s.values, func(value string) bool { return strings.Contains(text, value) })
}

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

// installerWords has the words that Python, pip and uv put into variables and settings.
const installerWords = "1 C.UTF-8 utf-8:backslashreplace bdist_wheel"

// storeFor returns the store for a wheel. redact cannot recognize a transformed secret. If a script
// has computed a word of the key, the wheel therefore belongs in a store that no build exports.
func (s *wheelServer) storeFor(r wheelRequest) *wheelStore {
	if len(s.secrets.values) == 0 || s.setup == "" {
		return s.store
	}
	words := func(texts []string) []string {
		return scriptWord().FindAllString(s.secrets.redact(strings.Join(texts, " ")), -1)
	}
	known := words(slices.Concat(s.env, s.secrets.values, []string{s.setupScripts, installerWords}))
	assigned := []string{r.Settings}
	for name, value := range r.Variables {
		if s.isFromScript(r, name) {
			assigned = append(assigned, value)
		}
	}
	if slices.ContainsFunc(words(assigned), func(word string) bool { return !slices.Contains(known, word) }) {
		return s.privateStore
	}
	return s.store
}

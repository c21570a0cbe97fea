package docker

import (
	"encoding/base64"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// newHomeWithFiles creates a home directory with the given files, and returns an environment lookup
// function that points to it.
func newHomeWithFiles(t *testing.T, files map[string]string) (getenv func(string) string) {
	t.Helper()
	dir := t.TempDir()
	for name, text := range files {
		path := filepath.Join(dir, name)
		if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, []byte(text), 0o755); err != nil {
			t.Fatal(err)
		}
	}
	return func(name string) string { return map[string]string{"HOME": dir}[name] }
}

func encodeBasicAuth(user, password string) string {
	return `{"auth":"` + base64.StdEncoding.EncodeToString([]byte(user+":"+password)) + `"}`
}

// TestFindLoginReturnsStoredCredentials covers Docker's and Podman's auth files, a
// credential helper, and the legacy address under which Docker Hub credentials are stored.
func TestFindLoginReturnsStoredCredentials(t *testing.T) {
	env := newHomeWithFiles(t, map[string]string{
		".docker/config.json": `{"auths":{"127.0.0.1:5056":` + encodeBasicAuth("ann", "one") + `,"https://index.docker.io/v1/":` + encodeBasicAuth("ben", "two") +
			`},"credHelpers":{"helped.example":"llmos-test"}}`,
		".config/containers/auth.json":     `{"auths":{"quay.example":` + encodeBasicAuth("cat", "three") + `}}`,
		"bin/docker-credential-llmos-test": "#!/bin/sh\nread at; echo '{\"ServerURL\":\"'$at'\",\"Username\":\"dan\",\"Secret\":\"four\"}'\n",
	})
	t.Setenv("PATH", filepath.Join(env("HOME"), "bin")+":"+os.Getenv("PATH"))
	for registry, want := range map[string]string{
		"127.0.0.1:5056": `{"username":"ann","password":"one","serveraddress":"127.0.0.1:5056"}`,
		"docker.io":      `{"username":"ben","password":"two","serveraddress":"https://index.docker.io/v1/"}`,
		"quay.example":   `"password":"three"`,
		"helped.example": `"password":"four"`,
		"other.example":  "",
	} {
		login, err := FindLogin(t.Context(), registry, AuthFilePaths(env, 54321))
		got := login.Header(registry)
		text, derr := base64.URLEncoding.DecodeString(got)
		if err != nil || derr != nil || !strings.Contains(string(text), want) || want == "" && got != "" {
			t.Errorf("the header for %s decodes to %s (errors %v, %v), want it to contain %q", registry, text, err, derr, want)
		}
	}
}

func TestMalformedAuthFileIsNamedInError(t *testing.T) {
	env := newHomeWithFiles(t, map[string]string{".docker/config.json": `{"auths":`})
	_, err := FindLogin(t.Context(), "docker.io", AuthFilePaths(env, 54321))
	if err == nil || !strings.Contains(err.Error(), ".docker/config.json") {
		t.Errorf("FindLogin() returned %v, want an error that names .docker/config.json", err)
	}
}

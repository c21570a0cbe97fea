// Package registryauth reads and writes the logins for container registries, in the format of Docker's config.json.
// Podman uses the same format. A queue keeps such a file in the secret [SecretName].
package registryauth

import (
	"encoding/base64"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
)

// SecretName is the name of the secret with the logins of a queue.
const SecretName = "registry-auth"

// DockerHub is the registry of an image name without a host.
const DockerHub = "docker.io"

// Login has the credentials for one registry. The zero value is anonymous.
type Login struct {
	Username string `json:"username,omitempty"`
	Password string `json:"password,omitempty"`
	Token    string `json:"identitytoken,omitempty"`
}

// File is the part of a config.json that concerns logins.
type File struct {
	Auths   map[string]Entry  `json:"auths"`
	Helper  string            `json:"credsStore,omitempty"`
	Helpers map[string]string `json:"credHelpers,omitempty"` // by registry
}

// Entry is the stored form of a Login.
type Entry struct {
	Login
	Auth []byte `json:"auth,omitempty"` // USERNAME:PASSWORD
}

// Parse decodes a file. Its errors contain no credentials.
func Parse(data []byte) (f File, err error) {
	if err := json.Unmarshal(data, &f); err != nil {
		return File{}, fmt.Errorf("not a valid config.json of Docker: %w", err)
	}
	return f, nil
}

// Encode returns the file without its credential helpers.
func (f File) Encode() []byte {
	data, _ := json.Marshal(File{Auths: f.Auths}) // the types have no invalid values
	return data
}

// Find returns the login that the file itself has for a registry. It runs no credential helper.
func (f File) Find(registry string) Login {
	for _, address := range slices.Sorted(maps.Keys(f.Auths)) {
		if login := f.Auths[address].login(); Host(address) == Host(registry) && login != (Login{}) {
			return login
		}
	}
	return Login{}
}

func (e Entry) login() Login {
	if name, password, found := strings.Cut(string(e.Auth), ":"); found {
		e.Username = name
		e.Password = strings.TrimRight(password, "\x00")
	}
	return e.Login
}

// HasLogins reports whether the file itself has credentials.
func (f File) HasLogins() bool {
	return slices.ContainsFunc(slices.Collect(maps.Values(f.Auths)), func(e Entry) bool { return e.login() != Login{} })
}

// With returns the logins of f and of newer. The registries of newer lose their earlier logins.
func (f File) With(newer File) File {
	merged := File{Auths: map[string]Entry{}}
	for address, e := range f.Auths { // unordered: each entry is copied by itself
		if newer.Find(address) == (Login{}) {
			merged.Auths[address] = e
		}
	}
	maps.Copy(merged.Auths, newer.Auths)
	return merged
}

// Host returns the registry of an address such as https://index.docker.io/v1/.
func Host(address string) string {
	host, _, _ := strings.Cut(strings.TrimPrefix(strings.TrimPrefix(address, "https://"), "http://"), "/")
	if host == "index.docker.io" || host == "registry-1.docker.io" {
		return DockerHub
	}
	return host
}

// Address returns the key under which docker login stores the credentials for a registry.
func Address(registry string) string {
	if registry == DockerHub {
		return "https://index.docker.io/v1/"
	}
	return registry
}

// Header returns the value of the header X-Registry-Auth in Docker's API, or "" for the zero Login.
func (l Login) Header(registry string) string {
	if l == (Login{}) {
		return ""
	}
	data, _ := json.Marshal(struct { // strings have no invalid values
		Login
		Server string `json:"serveraddress"`
	}{l, Address(registry)})
	return base64.URLEncoding.EncodeToString(data)
}

package docker

import (
	"cmp"
	"context"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/docker/docker-credential-helpers/client"
	"github.com/docker/docker-credential-helpers/credentials"
)

// This file looks up the registry credentials that docker login or podman login stored on the node,
// either in a file or through a credential helper. The daemon stores no credentials, so the client
// must send credentials with every pull.

// AuthEnv returns the environment variables that locate registry credentials, as NAME=value pairs.
// HOME defaults to the current user's home directory, because systemd does not set HOME for
// services that run as root.
func AuthEnv() (env []string) {
	for _, name := range []string{"HOME", "DOCKER_CONFIG", "REGISTRY_AUTH_FILE", "XDG_RUNTIME_DIR"} {
		value := os.Getenv(name)
		if self, err := user.Current(); value == "" && name == "HOME" && err == nil {
			value = self.HomeDir
		}
		if value != "" {
			env = append(env, name+"="+value)
		}
	}
	return env
}

// credentialHelperTimeout limits the run time of a credential helper, which may contact a server.
const credentialHelperTimeout = 30 * time.Second

// AuthFilePaths returns the files that may contain registry credentials, in order of precedence.
// See docker-login(1) and containers-auth.json(5).
func AuthFilePaths(getenv func(string) string, uid int) (files []string) {
	add := func(dir, name string) {
		if dir != "" {
			files = append(files, filepath.Join(dir, name))
		}
	}
	add(getenv("DOCKER_CONFIG"), "config.json")
	add(getenv("REGISTRY_AUTH_FILE"), "")
	add(getenv("XDG_RUNTIME_DIR"), "containers/auth.json")
	add("/run/containers", strconv.Itoa(uid)+"/auth.json")
	add(getenv("HOME"), ".docker/config.json")
	add(getenv("HOME"), ".config/containers/auth.json")
	return files
}

// RegistryAuthHeader returns the first credentials for registry in files, encoded for the
// X-Registry-Auth header. The result is "" if there are no credentials. Unreadable files are
// skipped. A malformed file or a failed credential helper causes an error.
func RegistryAuthHeader(ctx context.Context, registry string, files []string) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, credentialHelperTimeout)
	defer cancel()
	for _, file := range files {
		text, err := os.ReadFile(file)
		if err != nil {
			continue // most of the files do not exist
		}
		var kept authFile
		if err := json.Unmarshal(text, &kept); err != nil {
			return "", fmt.Errorf("cannot parse the registry credentials in %s: %w", file, err)
		}
		found, err := kept.lookupCredentials(ctx, registry)
		if err != nil {
			return "", fmt.Errorf("cannot look up the credentials for registry %s in %s: %w", registry, file, err)
		}
		if found != (registryCredentials{}) {
			found.Server = registryAddress(registry)
			text, _ := json.Marshal(found) // marshaling strings cannot fail
			return base64.URLEncoding.EncodeToString(text), nil
		}
	}
	return "", nil
}

// registryCredentials is the JSON payload of the X-Registry-Auth header.
type registryCredentials struct {
	Username string `json:"username,omitempty"`
	Password string `json:"password,omitempty"`
	Token    string `json:"identitytoken,omitempty"`
	Server   string `json:"serveraddress,omitempty"`
}

// authFile is the content of a credentials file. Docker and Podman use the same format.
type authFile struct {
	Auths map[string]struct {
		registryCredentials
		Auth string // "username:password" in base64
	}
	Helper  string            `json:"credsStore"`
	Helpers map[string]string `json:"credHelpers"` // registry -> credential helper
}

// dockerHub is the default registry. dockerHubAddress is the key under which docker login stores
// the credentials for Docker Hub.
const dockerHub, dockerHubAddress = "docker.io", "https://index.docker.io/v1/"

func registryAddress(registry string) string {
	if registry == dockerHub {
		return dockerHubAddress
	}
	return registry
}

// lookupCredentials returns the credentials for registry, or the zero value if there are none. A
// credential helper takes precedence over the entries in the file.
func (f authFile) lookupCredentials(ctx context.Context, registry string) (registryCredentials, error) {
	if helper := cmp.Or(f.Helpers[registry], f.Helpers[registryAddress(registry)], f.Helper); helper != "" {
		found, err := client.Get(func(args ...string) client.Program {
			return credentialHelper{exec.CommandContext(ctx, "docker-credential-"+helper, args...)}
		}, registryAddress(registry))
		switch {
		case credentials.IsErrCredentialsNotFound(err):
		case err != nil:
			return registryCredentials{}, err
		case found.Username == "<token>":
			return registryCredentials{Token: found.Secret}, nil
		default:
			return registryCredentials{Username: found.Username, Password: found.Secret}, nil
		}
	}
	for at, entry := range f.Auths { // order is irrelevant, assuming one entry per registry
		host, _, _ := strings.Cut(strings.TrimPrefix(strings.TrimPrefix(at, "https://"), "http://"), "/")
		if at != registryAddress(registry) && host != registry {
			continue
		}
		packed, err := base64.StdEncoding.DecodeString(entry.Auth)
		if name, password, ok := strings.Cut(string(packed), ":"); ok {
			entry.Username, entry.Password = name, strings.TrimRight(password, "\x00")
		}
		return entry.registryCredentials, err
	}
	return registryCredentials{}, nil
}

// credentialHelper adapts an exec.Cmd to client.Program, so that a context can cancel the helper.
type credentialHelper struct{ *exec.Cmd }

func (h credentialHelper) Input(in io.Reader) { h.Stdin = in }

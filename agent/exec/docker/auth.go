package docker

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"strconv"
	"time"

	"github.com/docker/docker-credential-helpers/client"
	"github.com/docker/docker-credential-helpers/credentials"

	"llmos/proto/registryauth"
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

// FindLogin returns the first credentials for registry in files, or the zero value. Unreadable files are
// skipped. A malformed file or a failed credential helper causes an error.
func FindLogin(ctx context.Context, registry string, files []string) (registryauth.Login, error) {
	ctx, cancel := context.WithTimeout(ctx, credentialHelperTimeout)
	defer cancel()
	for _, name := range files {
		text, err := os.ReadFile(name)
		if err != nil {
			continue // most of the files do not exist
		}
		file, err := registryauth.Parse(text)
		if err != nil {
			return registryauth.Login{}, fmt.Errorf("cannot parse the registry credentials in %s: %w", name, err)
		}
		login, err := askHelper(ctx, file, registry)
		if err != nil {
			return registryauth.Login{}, fmt.Errorf("cannot look up the credentials for registry %s in %s: %w", registry, name, err)
		}
		if login = cmp.Or(login, file.Find(registry)); login != (registryauth.Login{}) {
			return login, nil
		}
	}
	return registryauth.Login{}, nil
}

// askHelper returns the credentials from the helper that a file names for registry, or the zero value.
func askHelper(ctx context.Context, file registryauth.File, registry string) (registryauth.Login, error) {
	helper := cmp.Or(file.Helpers[registry], file.Helpers[registryauth.Address(registry)], file.Helper)
	if helper == "" {
		return registryauth.Login{}, nil
	}
	found, err := client.Get(func(args ...string) client.Program {
		return credentialHelper{exec.CommandContext(ctx, "docker-credential-"+helper, args...)}
	}, registryauth.Address(registry))
	switch {
	case credentials.IsErrCredentialsNotFound(err):
		return registryauth.Login{}, nil
	case err != nil:
		return registryauth.Login{}, err
	case found.Username == "<token>":
		return registryauth.Login{Token: found.Secret}, nil
	}
	return registryauth.Login{Username: found.Username, Password: found.Secret}, nil
}

// credentialHelper adapts an exec.Cmd to client.Program, so that a context can cancel the helper.
type credentialHelper struct{ *exec.Cmd }

func (h credentialHelper) Input(in io.Reader) { h.Stdin = in }

package exec

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"llmos/proto/registryauth"
	"llmos/proto/taskconventions"
)

// This file delivers secrets to tasks. Secrets are files in an in-memory directory that is removed
// when the task ends. A secret can also be set as an environment variable and redacted from the
// task log.
//
// The agent calls WriteSecrets before handing the task to a shim, and the shim loads and removes
// the files. Fetching secrets and authorizing access happen elsewhere.

// Secret is a named secret value for a task.
type Secret struct {
	Name   string
	Value  []byte
	Env    bool // also set the secret as an environment variable
	Redact bool // replace the value with the name in the task log
}

// SecretFiles describes where a task's secrets are stored. It contains no secret values.
type SecretFiles struct {
	Dir    string   `json:"folder,omitempty"`
	Env    []string `json:"env,omitempty"`  // names of secrets to set as environment variables
	Redact []string `json:"hide,omitempty"` // names of secrets to redact from the log
}

// secretsRootName is the name prefix of the directory that holds the secrets of all agents run by
// one user.
const secretsRootName = "llmos-secrets"

// EnsureSecretsRoot creates the root directory for secrets in the first usable in-memory file
// system among places, and returns the path. Other users can traverse the directory but cannot list
// it. Tasks may share a user, so the names of the per-task directories must not be discoverable.
func EnsureSecretsRoot(places ...string) (string, error) {
	return EnsureTmpfsDir(secretsRootName, places...)
}

// EnsureTmpfsDir is like EnsureSecretsRoot for a directory with the given name prefix.
func EnsureTmpfsDir(prefix string, places ...string) (string, error) {
	for _, place := range places {
		var fs unix.Statfs_t
		if place == "" || unix.Statfs(place, &fs) != nil || fs.Type != unix.TMPFS_MAGIC && fs.Type != unix.RAMFS_MAGIC {
			continue
		}
		dir := filepath.Join(place, fmt.Sprintf("%s-%d", prefix, os.Geteuid()))
		if err := os.Mkdir(dir, 0o711); err != nil && !errors.Is(err, os.ErrExist) {
			continue
		}
		var st unix.Stat_t
		if unix.Lstat(dir, &st) == nil && st.Mode&unix.S_IFMT == unix.S_IFDIR && int(st.Uid) == os.Geteuid() && os.Chmod(dir, 0o711) == nil {
			return dir, nil
		}
	}
	return "", errors.New("the node has no writable in-memory directory; mount a tmpfs at /run or /dev/shm")
}

// TmpfsCandidates returns the usual locations of in-memory file systems, in order of preference.
// /run is first because a user's files in /dev/shm may be deleted at logout.
func TmpfsCandidates() []string { return []string{"/run", os.Getenv("XDG_RUNTIME_DIR"), "/dev/shm"} }

// SecretsRootPatterns returns patterns for the directories that EnsureSecretsRoot may create.
func SecretsRootPatterns() (patterns []string) {
	for _, place := range TmpfsCandidates() {
		if place != "" {
			patterns = append(patterns, filepath.Join(place, secretsRootName+"-*"))
		}
	}
	return patterns
}

// WriteSecrets writes a task's secrets to a new directory under memory, the root from
// EnsureSecretsRoot. Earlier directories of the same task are removed, because the task never
// started with those directories.
func WriteSecrets(memory, node, task string, values []Secret) (g SecretFiles, err error) {
	RemoveUnusedSecrets(memory, node, func(other string) bool { return other != task })
	if g.Dir, err = os.MkdirTemp(memory, secretsDirPrefix(node, task)+"*"); err != nil {
		return g, fmt.Errorf("cannot create the in-memory secrets directory: %w", err)
	}
	for _, v := range values {
		path := filepath.Join(g.Dir, v.Name)
		if filepath.Dir(path) != g.Dir {
			err = fmt.Errorf("the secret name %q is not a valid file name", v.Name)
		} else {
			err = os.WriteFile(path, v.Value, 0o400)
		}
		if err != nil {
			return SecretFiles{}, errors.Join(err, os.RemoveAll(g.Dir))
		}
		if v.Env {
			g.Env = append(g.Env, v.Name)
		}
		if v.Redact {
			g.Redact = append(g.Redact, v.Name)
		}
	}
	return g, nil
}

// secretsDirSeparator separates the parts of a secrets directory name. IDs never contain the
// character. Podman accepts the character in mount paths, unlike a comma.
const secretsDirSeparator = "+"

// secretsDirPrefix returns the name prefix of a task's secrets directory.
func secretsDirPrefix(node, task string) string {
	return node + secretsDirSeparator + strings.ReplaceAll(task, "/", "_") + secretsDirSeparator
}

// RemoveUnusedSecrets removes the secrets directories of the node's tasks for which needed returns
// false.
func RemoveUnusedSecrets(memory, node string, needed func(task string) bool) {
	entries, _ := os.ReadDir(memory)
	for _, e := range entries {
		parts := strings.Split(e.Name(), secretsDirSeparator)
		if len(parts) == 3 && parts[0] == node && !needed(parts[1]) {
			_ = os.RemoveAll(filepath.Join(memory, e.Name()))
		}
	}
}

// RegistryLoginsName is the name of the Secret with the registry logins of the task's queue. No job can give this name to a
// secret. The shim deletes the file before the task starts.
const RegistryLoginsName = ".registry-logins"

// Paths returns the secret files and their directory. The task's user must own these paths.
func (f SecretFiles) Paths() (paths []string) {
	if f.Dir == "" {
		return nil
	}
	entries, _ := os.ReadDir(f.Dir)
	for _, e := range entries {
		if e.Name() != RegistryLoginsName {
			paths = append(paths, filepath.Join(f.Dir, e.Name()))
		}
	}
	return append(paths, f.Dir)
}

// Contains reports whether path is directly inside the secrets directory.
func (f SecretFiles) Contains(path string) bool { return f.Dir != "" && filepath.Dir(path) == f.Dir }

// Remove deletes the secrets directory.
func (f SecretFiles) Remove() {
	if f.Dir != "" {
		_ = os.RemoveAll(f.Dir)
	}
}

// load reads the secret values. The shim calls load once, before the task's user owns the
// directory.
func (f SecretFiles) load() (o loadedSecrets, err error) {
	if f.Dir == "" {
		return o, nil
	}
	entries, err := os.ReadDir(f.Dir)
	if err != nil {
		return o, fmt.Errorf("cannot read the task's secrets: %w", err)
	}
	for _, e := range entries {
		value, err := os.ReadFile(filepath.Join(f.Dir, e.Name()))
		if err != nil {
			return o, fmt.Errorf("read secret %s: %w", e.Name(), err)
		}
		if e.Name() == RegistryLoginsName {
			if o.registryLogins, err = registryauth.Parse(value); err != nil {
				return o, fmt.Errorf("secret %s is %w", registryauth.SecretName, err)
			}
			if err := os.Remove(filepath.Join(f.Dir, e.Name())); err != nil {
				return o, err
			}
		}
		if slices.Contains(f.Env, e.Name()) {
			if slices.Contains(value, 0) {
				return o, fmt.Errorf("secret %s contains a null byte, so it cannot be an environment variable", e.Name())
			}
			o.env = append(o.env, e.Name()+"="+string(value))
		}
		if slices.Contains(f.Redact, e.Name()) {
			o.addRedaction(e.Name(), value)
		}
	}
	return sortRedactions(o), nil
}

// withServiceKey also redacts the API key for the job's services, if env has that key.
func (s loadedSecrets) withServiceKey(env []string) loadedSecrets {
	for _, entry := range env {
		if key, isKey := strings.CutPrefix(entry, taskconventions.EnvServiceKey+"="); isKey {
			s.addRedaction(taskconventions.EnvServiceKey, []byte(key))
		}
	}
	return sortRedactions(s)
}

package credentials

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/atomicfile"
	"llmos/transport"
)

// This file reads and writes the client directory. It makes no network requests.

// ClientConfig is the content of client.json, which identifies the cluster of a client directory.
type ClientConfig struct {
	ClusterID string   `json:"cluster_id"`
	Servers   []string `json:"servers"`       // host:port
	Dev       bool     `json:"dev,omitempty"` // written by `llmos dev`, which may overwrite it
	// External lists addresses that the servers do not advertise, such as their public addresses.
	// Server discovery keeps them in Servers.
	External []string `json:"external_servers,omitempty"`
}

// WithAdvertised returns the addresses to save after the servers have advertised theirs.
func (f *ClientConfig) WithAdvertised(advertised []string) []string {
	if len(advertised) == 0 {
		return f.Servers
	}
	return MergeServerAddrs(f.Servers, slices.Concat(f.External, advertised))
}

const clientConfigFile = "client.json"

// ReadClientConfig reads client.json from dir. If the file is missing, the error matches
// fs.ErrNotExist.
func ReadClientConfig(dir string) (*ClientConfig, error) {
	path := filepath.Join(dir, clientConfigFile)
	raw, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	var f ClientConfig
	if err := json.Unmarshal(raw, &f); err != nil {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "cannot parse %s: %w", path, err).
			Hint("delete the file, and log in again with: llmos login TOKEN --server ADDR")
	}
	return &f, nil
}

// Write atomically writes client.json to dir.
func (c *ClientConfig) Write(dir string) error {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return fmt.Errorf("cannot create the client directory: %w", err)
	}
	raw, err := json.MarshalIndent(c, "", "  ")
	if err != nil {
		return err
	}
	return atomicfile.Write(filepath.Join(dir, clientConfigFile), append(raw, '\n'), 0o600)
}

// Load reads the configuration and credentials from a client directory.
func Load(dir string) (*ClientConfig, *transport.Credentials, error) {
	f, err := ReadClientConfig(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil, notLoggedInError(dir)
	}
	if err != nil {
		return nil, nil, err
	}
	creds, err := transport.LoadCredentials(filepath.Join(dir, "tls"))
	if err != nil {
		return nil, nil, err
	}
	if id := creds.Identity().ClusterID; f.ClusterID != "" && id != f.ClusterID {
		return nil, nil, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "%s is for cluster %s, but the saved certificate is for cluster %s", filepath.Join(dir, clientConfigFile), f.ClusterID, id).
			Hint("to log in again, run: llmos login TOKEN --server ADDR")
	}
	return f, creds, nil
}

func notLoggedInError(dir string) error {
	return fault.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "you are not logged in to a cluster: there is no %s in %s", clientConfigFile, dir).
		Hint("start a local cluster with llmos dev, or log in to an existing cluster with: llmos login TOKEN --server ADDR")
}

// Save writes the configuration and credentials to a client directory. The credentials are written
// first, so that client.json never refers to a cluster without credentials.
func Save(dir string, f *ClientConfig, creds *transport.Credentials) error {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return fmt.Errorf("cannot create the client directory: %w", err)
	}
	if err := makePrivateDir(filepath.Join(dir, "tls")); err != nil {
		return fmt.Errorf("cannot create the credentials directory: %w", err)
	}
	if err := creds.Save(filepath.Join(dir, "tls")); err != nil {
		return fmt.Errorf("cannot save the credentials: %w", err)
	}
	return f.Write(dir)
}

// Remove deletes the files that Save and SetContextName write, and leaves any other files in dir.
func Remove(dir string) error {
	if err := errors.Join(os.Remove(filepath.Join(dir, clientConfigFile)), os.RemoveAll(filepath.Join(dir, "tls")), os.RemoveAll(filepath.Join(dir, contextNameFile))); err != nil {
		return fmt.Errorf("cannot delete the credentials: %w", err)
	}
	return nil
}

// MergeServerAddrs returns the advertised addresses. Previously known addresses come first and keep
// their order. If advertised is empty, the result is known.
func MergeServerAddrs(known, advertised []string) []string {
	if len(advertised) == 0 {
		return known
	}
	var out []string
	for _, addr := range known {
		if slices.Contains(advertised, addr) {
			out = append(out, addr)
		}
	}
	for _, addr := range advertised {
		if addr != "" && !slices.Contains(out, addr) {
			out = append(out, addr)
		}
	}
	return out
}

// unusedBackupDir returns an unused sibling name of root that includes the cluster ID of the login
// in dir.
func unusedBackupDir(root, dir string) (backupDir string) {
	id := "unknown"
	if f, err := ReadClientConfig(dir); err == nil && f.ClusterID != "" && !strings.ContainsAny(f.ClusterID, `/\.:`) {
		id = f.ClusterID
	}
	backupDir = filepath.Clean(root) + "." + id
	for n := 2; ; n++ {
		if _, err := os.Lstat(backupDir); errors.Is(err, fs.ErrNotExist) {
			break
		}
		backupDir = fmt.Sprintf("%s.%s.%d", filepath.Clean(root), id, n)
	}
	return backupDir
}

// RenameToBackup renames a client directory to an unused sibling name that includes the cluster ID.
func RenameToBackup(dir string) (backupDir string, err error) {
	backupDir = unusedBackupDir(dir, dir)
	if err := os.Rename(dir, backupDir); err != nil {
		return "", fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "cannot back up the client directory %s: %w", dir, err)
	}
	return backupDir, nil
}

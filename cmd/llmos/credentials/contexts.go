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
)

// This file manages the named logins (contexts) of a client directory:
//
//	client.json, tls/, context.json   the first context
//	contexts/ID/                      each further context, with the same files
//	current-context                   the ID of the current context; missing for the first context
//
// A context's directory never moves, because running commands save renewed certificates there. The
// Python SDK reads the same layout in _credentials.py.

const (
	contextsDir        = "contexts"
	contextNameFile    = "context.json"
	currentContextFile = "current-context"
	maxContextName     = 63
)

// Context is a named login to one cluster.
type Context struct {
	Name   string
	Dir    string // a client directory for Load and Save
	Config ClientConfig
	Err    error // why client.json is unreadable; Config is then empty
}

// contextSettings is the content of context.json. The content applies only while the directory belongs
// to the same cluster, because a login to another cluster can replace the other files.
type contextSettings struct {
	Name      string `json:"name"`
	ClusterID string `json:"cluster_id"`
	Queue     string `json:"queue,omitempty"` // default queue
}

// Contexts lists the contexts of a client directory.
type Contexts struct {
	Root       string
	CurrentDir string // has no login after the current context was removed
	All        []Context
}

// CurrentContextDir returns the directory of the current context of the client directory root.
func CurrentContextDir(root string) (string, error) {
	path := filepath.Join(root, currentContextFile)
	raw, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return root, nil
	} else if err != nil {
		return "", err
	}
	id := strings.TrimSpace(string(raw))
	if CheckContextName(id) != nil {
		return "", fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "cannot parse %s", path).Hint("delete the file, and then run: llmos context use NAME")
	}
	return filepath.Join(root, contextsDir, id), nil
}

// ListContexts reads the contexts of the client directory root, which need not exist.
func ListContexts(root string) (*Contexts, error) {
	current, err := CurrentContextDir(root)
	if err != nil {
		return nil, err
	}
	entries, err := os.ReadDir(filepath.Join(root, contextsDir))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("cannot list the contexts: %w", err)
	}
	cs := &Contexts{Root: root, CurrentDir: current}
	cs.add(root, "default")
	for _, e := range entries {
		if e.IsDir() {
			cs.add(filepath.Join(root, contextsDir, e.Name()), e.Name())
		}
	}
	return cs, nil
}

// add appends the login in dir, if there is one.
func (cs *Contexts) add(dir, fallbackName string) {
	config, err := ReadClientConfig(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return
	}
	c := Context{Name: fallbackName, Dir: dir, Err: err}
	if err == nil {
		c.Config = *config
	}
	var saved contextSettings
	raw, _ := os.ReadFile(filepath.Join(dir, contextNameFile)) // without the file, the fallback name applies
	if json.Unmarshal(raw, &saved) == nil && saved.Name != "" && (err != nil || saved.ClusterID == c.Config.ClusterID) {
		c.Name = saved.Name
	}
	cs.All = append(cs.All, c)
}

// First returns a context that matches, or nil. It prefers the current context.
func (cs *Contexts) First(matches func(*Context) bool) (found *Context) {
	for i := range cs.All {
		if c := &cs.All[i]; matches(c) && (found == nil || c.Dir == cs.CurrentDir) {
			found = c
		}
	}
	return found
}

// Current returns the current context, or nil.
func (cs *Contexts) Current() *Context {
	return cs.First(func(c *Context) bool { return c.Dir == cs.CurrentDir })
}

// Named returns the context with the given name, or nil.
func (cs *Contexts) Named(name string) *Context {
	if i := slices.IndexFunc(cs.All, func(c Context) bool { return c.Name == name }); i >= 0 {
		return &cs.All[i]
	}
	return nil
}

// OfCluster returns a context of the cluster, or nil.
func (cs *Contexts) OfCluster(id string) *Context {
	return cs.First(func(c *Context) bool { return c.Err == nil && c.Config.ClusterID == id })
}

// Find returns the context with the given name or cluster ID. An empty name selects the current
// context.
func (cs *Contexts) Find(name string) (*Context, error) {
	if name == "" {
		if c := cs.Current(); c != nil {
			return c, nil
		}
		if len(cs.All) == 0 {
			return nil, notLoggedInError(cs.Root)
		}
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "no context is selected in %s", cs.Root).Hint("select one of %s with: llmos context use NAME", cs.names())
	}
	for _, c := range []*Context{cs.Named(name), cs.OfCluster(name)} {
		if c != nil {
			return c, nil
		}
	}
	e := fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "there is no context %s in %s", fault.Quoted(name), cs.Root)
	if len(cs.All) == 0 {
		return nil, e.Hint("log in with: llmos login TOKEN --server ADDR")
	}
	return nil, e.Hint("use one of %s", cs.names())
}

func (cs *Contexts) names() string {
	var names []string
	for _, c := range cs.All {
		names = append(names, c.Name)
	}
	return strings.Join(names, ", ")
}

// NewDir returns a directory for a new context of the cluster. The first context uses the top level.
func (cs *Contexts) NewDir(clusterID string) string {
	dir, id := cs.Root, toContextName(clusterID)
	for n := 1; slices.ContainsFunc(cs.All, func(c Context) bool { return c.Dir == dir }); n++ {
		dir = filepath.Join(cs.Root, contextsDir, numbered(id, n))
	}
	return dir
}

// UnusedName returns a valid name, based on clusterName, that no context outside dir has.
func (cs *Contexts) UnusedName(clusterName, dir string) string {
	for n := 1; ; n++ {
		name := numbered(toContextName(clusterName), n)
		if c := cs.Named(name); c == nil || c.Dir == dir {
			return name
		}
	}
}

func numbered(name string, n int) string {
	if n == 1 {
		return name
	}
	return fmt.Sprintf("%s-%d", name, n)
}

// Use makes the context in dir the current context.
func (cs *Contexts) Use(dir string) error {
	path := filepath.Join(cs.Root, currentContextFile)
	if dir != cs.Root {
		return atomicfile.Write(path, []byte(filepath.Base(dir)+"\n"), 0o600)
	}
	if err := os.Remove(path); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

// Backup moves the login in dir to a sibling of the client directory. Other contexts stay in place.
func (cs *Contexts) Backup(dir string) (backupDir string, err error) {
	if _, err := os.Lstat(filepath.Join(cs.Root, contextsDir)); errors.Is(err, fs.ErrNotExist) {
		return RenameToBackup(dir)
	}
	backupDir = unusedBackupDir(cs.Root, dir)
	err = os.Mkdir(backupDir, 0o700)
	for _, name := range []string{clientConfigFile, "tls", contextNameFile} {
		if err == nil {
			if err = os.Rename(filepath.Join(dir, name), filepath.Join(backupDir, name)); errors.Is(err, fs.ErrNotExist) {
				err = nil
			}
		}
	}
	if err != nil {
		return "", fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "cannot back up the credentials in %s: %w", dir, err)
	}
	return backupDir, nil
}

// SetContextName names the login to the given cluster in dir.
func SetContextName(dir, clusterID, name string) error {
	settings := readContextSettings(dir, clusterID)
	settings.Name = name
	return settings.write(dir)
}

// ContextQueue returns the default queue of the login to the given cluster in dir, or "".
func ContextQueue(dir, clusterID string) string { return readContextSettings(dir, clusterID).Queue }

// SetContextQueue sets the default queue of the login to the given cluster in dir.
func SetContextQueue(dir, clusterID, queue string) error {
	settings := readContextSettings(dir, clusterID)
	settings.Queue = queue
	return settings.write(dir)
}

// readContextSettings returns the defaults if the file is missing or belongs to another cluster.
func readContextSettings(dir, clusterID string) contextSettings {
	var saved contextSettings
	raw, _ := os.ReadFile(filepath.Join(dir, contextNameFile))
	if json.Unmarshal(raw, &saved) != nil || saved.ClusterID != clusterID {
		return contextSettings{ClusterID: clusterID}
	}
	return saved
}

func (c contextSettings) write(dir string) error {
	raw, err := json.Marshal(c)
	if err != nil {
		return err
	}
	return atomicfile.Write(filepath.Join(dir, contextNameFile), append(raw, '\n'), 0o600)
}

// CheckContextName returns an error unless name is a valid name for a context.
func CheckContextName(name string) error {
	if name == "" || len(name) > maxContextName || strings.ContainsFunc(name, isInvalidInName) || strings.ContainsAny(name[:1], "-.") {
		return fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "invalid context name %s", fault.Quoted(name)).
			Hint("use up to %d letters, digits, dots, hyphens and underscores, and do not start with a dot or a hyphen", maxContextName)
	}
	return nil
}

func isInvalidInName(r rune) bool {
	return !('a' <= r && r <= 'z' || 'A' <= r && r <= 'Z' || '0' <= r && r <= '9' || r == '-' || r == '_' || r == '.')
}

// toContextName converts text from a cluster to a valid name that leaves space for a number.
func toContextName(text string) string {
	name := strings.Trim(strings.Join(strings.FieldsFunc(text, isInvalidInName), "-"), "-.")
	if name == "" {
		return "cluster"
	}
	return name[:min(len(name), maxContextName-len("-999"))]
}

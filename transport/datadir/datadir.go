// Package datadir manages the files that server and agent data directories have in common: the lock
// that limits a directory to one process, and the member's identity, credentials and secrets. Files
// are written atomically. The identity is written last, so a directory that has an identity is
// complete.
package datadir

import (
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/gofrs/flock"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/atomicfile"
)

// Names of the entries in a member's data directory.
const (
	IdentityFile  = "identity.json"
	TLSDir        = "tls"
	GossipKeyFile = "gossip.key"

	joiningFile = "joining.json" // identity requested by an unfinished join
	lockFile    = "lock"         // contains the PID of the lock holder
)

// SecretBytes is the length of the secrets stored in a data directory.
const SecretBytes = 32

const maxFileBytes = 64 << 10 // size limit for files that are read into memory

// parentMode is the mode of the directories above a data directory. A server and an agent on one
// host share /var/lib/llmos, which the agent's task users must be able to traverse.
const parentMode = 0o755

// Dir is a data directory that this process has locked.
type Dir struct {
	path          string
	lock          *flock.Flock
	runID         string // see RunID
	previousRunID string // see PreviousRunID
}

// Open locks the data directory at path, creating the directory with the given mode if necessary.
// Missing parents get parentMode.
func Open(path string, mode fs.FileMode) (*Dir, error) {
	if err := atomicfile.MkdirAllSynced(filepath.Dir(filepath.Clean(path)), parentMode); err != nil {
		return nil, UnusableError(path, err)
	}
	if err := atomicfile.MkdirAllSynced(path, mode); err != nil {
		return nil, UnusableError(path, err)
	}
	path, err := filepath.Abs(path)
	if err == nil {
		path, err = filepath.EvalSymlinks(path)
	}
	if err != nil {
		return nil, UnusableError(path, err)
	}
	d := &Dir{path: path}
	file := d.Path(lockFile)
	d.lock = flock.New(file, flock.SetFlag(os.O_CREATE|os.O_RDWR), flock.SetPermissions(0o600))
	ok, err := d.lock.TryLock()
	if err != nil {
		return nil, UnusableError(path, err)
	}
	if !ok {
		pid, _ := os.ReadFile(file)
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "another llmos process is using data directory %s (pid %s)", path, strings.TrimSpace(string(pid))).
			Hint("stop that process first, or use a different --data-dir")
	}
	d.previousRunID = readRunID(file)
	if err := os.WriteFile(file, []byte(strconv.Itoa(os.Getpid())+"\n"), 0o600); err != nil {
		return nil, errors.Join(UnusableError(path, err), d.Close())
	}
	d.runID = readRunID(file)
	return d, nil
}

// readRunID derives a run ID from the PID and modification time of the lock file, which every llmos
// version rewrites at startup. It returns "" if the file is unreadable.
func readRunID(lock string) string {
	pid, err := os.ReadFile(lock)
	info, statErr := os.Stat(lock)
	if err != nil || statErr != nil {
		return ""
	}
	return fmt.Sprintf("%s@%d", strings.TrimSpace(string(pid)), info.ModTime().UnixNano())
}

// Close unlocks the directory.
func (d *Dir) Close() error { return d.lock.Unlock() }

// IsLocked reports whether a process holds the lock on the data directory at path.
func IsLocked(path string) bool {
	lock := flock.New(filepath.Join(path, lockFile), flock.SetFlag(os.O_RDONLY))
	free, err := lock.TryRLock()
	_ = lock.Close()
	return err == nil && !free
}

// RunID returns a string that identifies this process's use of the directory.
func (d *Dir) RunID() string { return d.runID }

// PreviousRunID returns the RunID of the previous process that used the directory, whichever llmos
// version that process ran.
func (d *Dir) PreviousRunID() string { return d.previousRunID }

// Path joins names to the directory's absolute path.
func (d *Dir) Path(names ...string) string {
	return filepath.Join(append([]string{d.path}, names...)...)
}

// WriteFile atomically replaces the named file with mode 0600.
func (d *Dir) WriteFile(name string, data []byte) error {
	if err := atomicfile.Write(d.Path(name), data, 0o600); err != nil {
		return UnusableError(d.path, err)
	}
	return nil
}

// WriteJSON atomically replaces the named file with the JSON encoding of v.
func (d *Dir) WriteJSON(name string, v any) error {
	data, err := json.MarshalIndent(v, "", "  ")
	if err != nil {
		return fmt.Errorf("encode %s: %w", name, err)
	}
	return d.WriteFile(name, append(data, '\n'))
}

// WriteSecret writes a secret of SecretBytes bytes to the named file in hex.
func (d *Dir) WriteSecret(name string, secret []byte) error {
	return d.WriteFile(name, []byte(hex.EncodeToString(secret)+"\n"))
}

// ReadSecret reads a secret written by WriteSecret.
func (d *Dir) ReadSecret(name string) ([]byte, error) {
	text, err := d.ReadRequiredFile(name)
	if err != nil {
		return nil, err
	}
	secret, err := hex.DecodeString(strings.TrimSpace(string(text)))
	if err != nil || len(secret) != SecretBytes {
		return nil, CorruptError(d.path, name, fmt.Errorf("the file does not contain %d hex-encoded bytes", SecretBytes))
	}
	return secret, nil
}

// ReadRequiredFile returns the content of the named file. A missing file is reported as a corrupt
// data directory.
func (d *Dir) ReadRequiredFile(name string) ([]byte, error) {
	data, err := readSmallFile(d.Path(name))
	if errors.Is(err, fs.ErrPermission) {
		return nil, UnusableError(d.path, err)
	}
	if err != nil {
		return nil, CorruptError(d.path, name, err)
	}
	return data, nil
}

// ReadJSON decodes a JSON file of at most 64 KiB into v. If the file does not exist, ReadJSON
// returns false and no error.
func ReadJSON(path string, v any) (found bool, err error) {
	data, err := readSmallFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	if err != nil {
		return false, err
	}
	return true, json.Unmarshal(data, v)
}

func readSmallFile(path string) ([]byte, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	data, err := io.ReadAll(io.LimitReader(f, maxFileBytes+1))
	if err == nil && len(data) > maxFileBytes {
		err = fmt.Errorf("%s is longer than %d bytes", path, maxFileBytes)
	}
	return data, err
}

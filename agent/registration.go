package agent

import (
	"os"
	"path/filepath"

	"github.com/gofrs/flock"
)

// registeredFile in the data directory is locked from the time at which the servers have registered
// the node until the agent stops. A lock cannot outlast its process, as the content of a file could.
const registeredFile = "registered.lock"

// IsRegistered reports whether an agent runs on a data directory, and has registered its node since
// its start. The result stays true while the servers are unreachable.
func IsRegistered(dataDir string) (bool, error) {
	lock := flock.New(filepath.Join(dataDir, registeredFile), flock.SetFlag(os.O_RDONLY))
	isFree, err := lock.TryRLock()
	if os.IsNotExist(err) {
		return false, nil
	}
	if err != nil {
		return false, err
	}
	return !isFree, lock.Close()
}

func newRegistrationLock(path string) *flock.Flock {
	return flock.New(path, flock.SetFlag(os.O_CREATE|os.O_RDWR)) // NFS locks need write access
}

// markRegistered is called for each full desired state, which the leader sends only to a registered node.
func (s *sessionManager) markRegistered() {
	if s.registered == nil {
		return
	}
	if err := s.registered.Lock(); err != nil {
		s.log.Warn("failed to record the node's registration, so llmos agent ready will fail", "error", err)
	}
}

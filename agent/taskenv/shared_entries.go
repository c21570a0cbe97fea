package taskenv

import (
	"os"
	"path/filepath"
	"sync"
	"time"

	"llmos/agent/taskfs"
)

const (
	// maxSharedEntries limits the entries that stay visible, because each entry needs a mount.
	maxSharedEntries = 1024
	// A listing that took longer than slowListing is reused for listingReuseFactor times its duration.
	slowListing        = 20 * time.Millisecond
	listingReuseFactor = 20
)

// SharedEntries lists the entries of the shared directory that all tasks may see. The sandbox hides
// the whole directory and then restores these entries, so that job directories created later are
// hidden too. The zero value is ready to use, and is safe for concurrent use.
type SharedEntries struct {
	mu      sync.Mutex
	paths   []string
	expires time.Time
}

// list returns the paths of the entries of dir, except for private job directories. The caller must
// not modify the result.
func (e *SharedEntries) list(dir string) ([]string, error) {
	e.mu.Lock()
	defer e.mu.Unlock()
	start := time.Now()
	if start.Before(e.expires) {
		return e.paths, nil
	}
	entries, err := os.ReadDir(dir)
	if err != nil {
		return nil, err
	}
	e.paths = nil
	for _, entry := range entries {
		if path := filepath.Join(dir, entry.Name()); len(e.paths) < maxSharedEntries && !taskfs.IsUnpublishedJobDir(path) {
			e.paths = append(e.paths, path)
		}
	}
	if took := time.Since(start); took > slowListing {
		e.expires = time.Now().Add(listingReuseFactor * took)
	}
	return e.paths, nil
}

//go:build linux

package datadir

import (
	"encoding/json"
	"os"
	"path/filepath"
)

// DefaultForHost returns the data directory that this host uses in place of the default directory dir.
// Several hosts can share a network file system, so each host gets its own directory there. The host
// that has already used dir keeps it.
func DefaultForHost(dir string) string {
	existing := dir
	for _, err := os.Stat(existing); err != nil && existing != filepath.Dir(existing); _, err = os.Stat(existing) {
		existing = filepath.Dir(existing)
	}
	if !isOnNetworkFilesystem(existing) {
		return dir
	}
	return sharedDirForHost(dir, CurrentLocation(existing))
}

func sharedDirForHost(dir string, here Location) string {
	own := dir + "-" + filepath.Base(here.Host)
	if _, err := os.Stat(own); err == nil {
		return own
	}
	if _, err := os.Stat(filepath.Join(dir, IdentityFile)); err != nil {
		return own
	}
	var last Location
	if data, err := os.ReadFile(filepath.Join(dir, LocationFile)); err != nil || json.Unmarshal(data, &last) != nil {
		return dir // the owner is unknown, and a new directory would abandon the node
	}
	sameHardware := here.ProductID != "" && last.ProductID == here.ProductID
	if last.Host == here.Host || sameHardware || last.BootID != "" && last.BootID == here.BootID {
		return dir
	}
	return own
}

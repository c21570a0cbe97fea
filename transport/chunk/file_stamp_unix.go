//go:build unix

package chunk

import (
	"sync"

	"golang.org/x/sys/unix"
)

// reliableDevices caches the results of HasReliableChangeTimes by device number.
var reliableDevices sync.Map

// readFileStamp returns the stamp of a file, and whether the stamp reveals changes.
func readFileStamp(path string) (fileStamp, bool) {
	var st unix.Stat_t
	if unix.Stat(path, &st) != nil {
		return fileStamp{}, false
	}
	reliable, known := reliableDevices.Load(st.Dev)
	if !known {
		reliable = HasReliableChangeTimes(path)
		reliableDevices.Store(st.Dev, reliable)
	}
	stamp := fileStamp{size: st.Size, modified: st.Mtim.Nano(), changed: st.Ctim.Nano(), device: uint64(st.Dev), inode: st.Ino}
	return stamp, reliable.(bool)
}

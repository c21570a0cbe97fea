//go:build unix

package dirtree

import (
	"io/fs"
	"path/filepath"
	"syscall"
)

// describe sets e.Stat from the file's description.
func (e *ListedEntry) describe(info fs.FileInfo) {
	st := info.Sys().(*syscall.Stat_t)
	e.Stat = Stat{Device: uint64(st.Dev), Inode: st.Ino, ChangedNS: changeTime(st), DiskBytes: st.Blocks * 512}
	e.Stat.ModifiedNS = info.ModTime().UnixNano()
	e.Stat.Size = st.Size
	e.Stat.Mode = uint32(st.Mode)
	e.Stat.UID = st.Uid
	e.Stat.Links = uint32(st.Nlink)
	e.Stat.IsWhiteout = info.Mode()&fs.ModeCharDevice != 0 && st.Rdev == 0
}

func isListedFile(info fs.FileInfo, listed Stat) bool {
	return info.Sys().(*syscall.Stat_t).Ino == listed.Inode
}

func (e *ListedEntry) hasReliableTimes() bool {
	isReliable, isKnown := e.source.reliableDevices.Load(e.Stat.Device)
	if !isKnown {
		isReliable = HasReliableChangeTimes(filepath.Join(e.source.root.Name(), e.SourcePath()))
		e.source.reliableDevices.Store(e.Stat.Device, isReliable)
	}
	return isReliable.(bool)
}

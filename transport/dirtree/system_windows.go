package dirtree

import (
	"io"
	"io/fs"
	"time"
	"unsafe"

	"golang.org/x/sys/windows"
)

// fileBasicInfo is FILE_BASIC_INFO.
type fileBasicInfo struct {
	_, _              int64 // creation and access times
	modified, changed windows.Filetime
	_                 uint64 // attributes and padding
}

// describe sets e.Stat and the permissions. Windows has no executable bit, so a file is executable if it is a script
// with a "#!" line or an ELF binary. Only a file on a local NTFS volume gets a change time.
func (e *ListedEntry) describe(info fs.FileInfo) {
	if e.Mode&fs.ModeIrregular != 0 { // a junction counts as its target
		if target, err := e.source.root.Stat(e.SourcePath()); err == nil && target.IsDir() {
			e.Mode = fs.ModeDir
		}
	}
	e.Mode = e.Mode.Type() | 0o755
	if !info.Mode().IsRegular() {
		return
	}
	e.Mode = 0o644
	f, err := e.Open()
	if err != nil {
		return // the read reports the error
	}
	defer f.Close()
	var start [4]byte
	if _, _ = io.ReadFull(f, start[:]); string(start[:2]) == "#!" || string(start[:]) == "\x7fELF" {
		e.Mode = 0o755
	}
	handle := windows.Handle(f.Fd())
	var id windows.ByHandleFileInformation
	var times fileBasicInfo
	if !isOnLocalNTFS(handle) || windows.GetFileInformationByHandle(handle, &id) != nil {
		return
	}
	err = windows.GetFileInformationByHandleEx(handle, windows.FileBasicInfo, (*byte)(unsafe.Pointer(&times)), uint32(unsafe.Sizeof(times)))
	if err == nil {
		e.Modified = EncodeTime(time.Unix(0, times.modified.Nanoseconds())) // the directory's copy of the time can be older
		e.Stat = Stat{Inode: uint64(id.FileIndexHigh)<<32 | uint64(id.FileIndexLow), ChangedNS: times.changed.Nanoseconds()}
	}
}

func isListedFile(fs.FileInfo, Stat) bool { return true }

func (e *ListedEntry) hasReliableTimes() bool { return e.Stat.ChangedNS != 0 }

// isOnLocalNTFS reports whether a file is on a local NTFS volume. Emulated volumes also have the
// name NTFS, but lack a change journal.
func isOnLocalNTFS(file windows.Handle) bool {
	var name [windows.MAX_PATH + 1]uint16
	var flags uint32
	err := windows.GetVolumeInformationByHandle(file, nil, 0, nil, nil, &flags, &name[0], uint32(len(name)))
	if err != nil || windows.UTF16ToString(name[:]) != "NTFS" || flags&windows.FILE_SUPPORTS_USN_JOURNAL == 0 {
		return false
	}
	var protocol [32]uint64 // only a remote file has a FILE_REMOTE_PROTOCOL_INFO
	err = windows.GetFileInformationByHandleEx(file, windows.FileRemoteProtocolInfo,
		(*byte)(unsafe.Pointer(&protocol)), uint32(unsafe.Sizeof(protocol)))
	return err != nil
}

// mountID returns 0. On Windows, os.Lstat does not report a mount point as a directory, so no
// removal descends into another volume.
func mountID(string) uint64 { return 0 }

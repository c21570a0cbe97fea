package chunk

import (
	"os"
	"unsafe"

	"golang.org/x/sys/windows"
)

// fileBasicInfo is FILE_BASIC_INFO.
type fileBasicInfo struct {
	_, _              int64 // creation and access times
	modified, changed windows.Filetime
	_                 uint64 // attributes and padding
}

// readFileStamp returns the stamp of a file, and whether the stamp reveals changes.
func readFileStamp(path string) (fileStamp, bool) {
	f, err := os.Open(path)
	if err != nil {
		return fileStamp{}, false
	}
	defer f.Close()
	handle := windows.Handle(f.Fd())
	var info windows.ByHandleFileInformation
	if !isOnLocalNTFS(handle) || windows.GetFileInformationByHandle(handle, &info) != nil {
		return fileStamp{}, false
	}
	var times fileBasicInfo
	err = windows.GetFileInformationByHandleEx(handle, windows.FileBasicInfo, (*byte)(unsafe.Pointer(&times)), uint32(unsafe.Sizeof(times)))
	if err != nil {
		return fileStamp{}, false
	}
	return fileStamp{
		size:     int64(info.FileSizeHigh)<<32 | int64(info.FileSizeLow),
		modified: times.modified.Nanoseconds(),
		changed:  times.changed.Nanoseconds(),
		device:   uint64(info.VolumeSerialNumber),
		inode:    uint64(info.FileIndexHigh)<<32 | uint64(info.FileIndexLow),
	}, true
}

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
	err = windows.GetFileInformationByHandleEx(file, windows.FileRemoteProtocolInfo, (*byte)(unsafe.Pointer(&protocol)), uint32(unsafe.Sizeof(protocol)))
	return err != nil
}

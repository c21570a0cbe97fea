package dirarchive

import (
	"errors"
	"io/fs"
	"os"
	"syscall"

	"golang.org/x/sys/unix"
)

func identify(info fs.FileInfo) fileIdentity {
	st := info.Sys().(*syscall.Stat_t)
	id := fileIdentity{inode: st.Ino, links: uint64(st.Nlink), uid: int(st.Uid)}
	id.isWhiteout = info.Mode()&fs.ModeCharDevice != 0 && st.Rdev == 0
	id.changedNS = st.Ctim.Nano()
	id.modifiedNS = st.Mtim.Nano()
	id.diskBytes = st.Blocks * 512
	return id
}

// readOverlayXattrs returns the overlay attributes of a file or directory as PAX records, or nil.
func readOverlayXattrs(dir *os.Root, name string) (records map[string]string, err error) {
	f, err := dir.Open(name)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	var value [unix.PathMax]byte
	for _, attr := range overlayXattrs {
		n, err := unix.Fgetxattr(int(f.Fd()), attr, value[:])
		if errors.Is(err, unix.ENODATA) {
			continue
		}
		if err != nil {
			return nil, err
		}
		if records == nil {
			records = map[string]string{}
		}
		records[xattrRecordPrefix+attr] = string(value[:n])
	}
	return records, nil
}

func writeOverlayXattrs(dir *os.Root, name string, records map[string]string) error {
	for _, attr := range overlayXattrs {
		value, isSet := records[xattrRecordPrefix+attr]
		if !isSet {
			continue
		}
		f, err := dir.Open(name)
		if err != nil {
			return err
		}
		err = unix.Fsetxattr(int(f.Fd()), attr, []byte(value), 0)
		_ = f.Close()
		if err != nil {
			return err
		}
	}
	return nil
}

func createWhiteout(dir *os.Root, name string) error {
	f, err := dir.Open(".")
	if err != nil {
		return err
	}
	defer f.Close()
	return unix.Mknodat(int(f.Fd()), name, unix.S_IFCHR, 0)
}

package chunk

import (
	"io/fs"
	"time"
)

// ChangeTime returns the time of a file's latest change. Where the system records that time, it also covers a
// replacement that has kept an earlier modification time. info describes the file at path.
func ChangeTime(path string, info fs.FileInfo) time.Time {
	if stamp, _ := readFileStamp(path); stamp.changed != 0 {
		return time.Unix(0, stamp.changed)
	}
	return info.ModTime()
}

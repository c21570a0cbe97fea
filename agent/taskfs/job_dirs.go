package taskfs

import (
	"os"
	"strings"
)

// IsUnpublishedJobDir reports whether an entry of the shared directory belongs to a job that has not
// granted access to other users. The name of a job's directory is a job ID, such as train-12 or
// sweep-7_3.
func IsUnpublishedJobDir(path string) bool {
	dash := strings.LastIndexByte(path, '-')
	if dash < 0 {
		return false
	}
	for number := range strings.SplitSeq(path[dash+1:], "_") {
		if number == "" || strings.Trim(number, "0123456789") != "" {
			return false
		}
	}
	info, err := os.Lstat(path)
	return err != nil || info.IsDir() && info.Mode()&0o001 == 0
}

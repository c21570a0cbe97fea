package image

import (
	"os"
	"path/filepath"
	"strings"

	"llmos/transport/dirtree"
)

// FinishForUser is like Finish, but gives all files of the image to one user.
func FinishForUser(t *dirtree.Tree, dir string, uid, gid int) error {
	if err := Finish(t, dir); err != nil {
		return err
	}
	for _, e := range t.Entries {
		if !strings.HasPrefix(e.Path, rootName+"/") {
			continue
		}
		if err := os.Lchown(filepath.Join(dir, e.Path), uid, gid); err != nil {
			return err
		}
	}
	return nil
}

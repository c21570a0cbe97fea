// Package image turns a container image of a registry into a stored directory, and completes an unpacked copy.
//
// [Repository.Resolve] finds an image, [Remote.Import] stores it, and [Finish] prepares the unpacked files for a task.
// DESIGN.md describes the format and the life of an image.
package image

import (
	"encoding/json"
	"fmt"
	"maps"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"llmos/agent/exec"
	"llmos/transport/dirtree"
)

// Entries of a stored image.
const (
	rootName   = "root"        // the image's files
	configName = "config.json" // an exec.ImageConfig
	layersName = "layers"      // a layerRecord for each layer, named after the layer's digest
)

// ownerAttribute has the numeric owner of an entry that does not belong to root.
const ownerAttribute = "llmos.owner"

// encodeAttributes returns the value of dirtree.Entry.Xattrs. It keeps only the extended attributes of users, because the
// others grant capabilities or control overlays.
func encodeAttributes(uid, gid int, paxRecords map[string]string) string {
	var text strings.Builder
	if uid != 0 || gid != 0 {
		fmt.Fprintf(&text, "%s=\"%d:%d\"\n", ownerAttribute, uid, gid)
	}
	for _, key := range slices.Sorted(maps.Keys(paxRecords)) {
		if name, isKept := strings.CutPrefix(key, "SCHILY.xattr.user."); isKept {
			fmt.Fprintf(&text, "user.%s=%q\n", url.QueryEscape(name), paxRecords[key])
		}
	}
	return text.String()
}

// NeededEntries returns the part of a stored image that a task needs.
func NeededEntries(t *dirtree.Tree) *dirtree.Tree {
	return t.Select(func(e *dirtree.Entry) bool { return e.Path != layersName })
}

// Finish sets the owners and the extended attributes of the entries of t, which have been extracted in dir.
func Finish(t *dirtree.Tree, dir string) error {
	for _, e := range t.Entries {
		for line := range strings.Lines(e.Xattrs) {
			if err := setAttribute(filepath.Join(dir, e.Path), line); err != nil {
				return fmt.Errorf("%s: %w", e.Path, err)
			}
		}
	}
	return nil
}

// setAttribute applies one line of encodeAttributes. The parents of path are directories, so no link is followed.
func setAttribute(path, line string) error {
	name, quoted, _ := strings.Cut(strings.TrimSuffix(line, "\n"), "=")
	value, err := strconv.Unquote(quoted)
	if err != nil {
		return err
	}
	if name == ownerAttribute {
		var uid, gid int
		if _, err := fmt.Sscanf(value, "%d:%d", &uid, &gid); err != nil {
			return err
		}
		return unix.Lchown(path, uid, gid)
	}
	if name, err = url.QueryUnescape(name); err != nil || !strings.HasPrefix(name, "user.") {
		return err
	}
	err = unix.Lsetxattr(path, name, []byte(value), 0)
	if err == unix.ENOTSUP || err == unix.EPERM { // the file system or a symbolic link has no such attributes
		return nil
	}
	return err
}

// Open returns the root directory and the configuration of an image that has been unpacked in dir.
func Open(dir string) (root string, config exec.ImageConfig, err error) {
	files, err := os.OpenRoot(dir)
	if err != nil {
		return "", config, err
	}
	defer files.Close()
	data, err := files.ReadFile(configName)
	if err != nil {
		return "", config, err
	}
	err = json.Unmarshal(data, &config)
	return filepath.Join(dir, rootName), config, err
}

// Package image turns a container image of a registry into a stored directory, and completes an unpacked copy.
//
// [Repository.Resolve] finds an image, [Remote.Import] stores it, and [Finish] prepares the unpacked files for a task.
// DESIGN.md describes the format and the life of an image.
package image

import (
	"encoding/json"
	"fmt"
	"io/fs"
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

const (
	// ownerAttribute has the numeric owner of an entry that does not belong to root.
	ownerAttribute = "llmos.owner"
	// modeAttribute has the mode of a sticky file or a setuid directory, because dirtree stores neither bit.
	modeAttribute = "llmos.mode"
)

func encodeMode(mode fs.FileMode) string { return fmt.Sprintf("%s=\"%d\"\n", modeAttribute, mode) }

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

// mergeAttributes returns the owner and the attributes of newer, and the other extended attributes of older.
func mergeAttributes(older, newer string) string {
	replaced := map[string]bool{ownerAttribute: true}
	for line := range strings.Lines(newer) {
		name, _, _ := strings.Cut(line, "=")
		replaced[name] = true
	}
	var text strings.Builder
	text.WriteString(newer)
	for line := range strings.Lines(older) {
		if name, _, _ := strings.Cut(line, "="); !replaced[name] {
			text.WriteString(line)
		}
	}
	return text.String()
}

// NeededEntries returns the part of a stored image that a task needs.
func NeededEntries(t *dirtree.Tree) *dirtree.Tree {
	return t.Select(func(e *dirtree.Entry) bool { return e.Path != layersName })
}

// Finish applies Entry.Xattrs and the times of symbolic links. The entries of t have been extracted in dir.
func Finish(t *dirtree.Tree, dir string) error {
	for _, e := range t.Entries {
		if e.IsSymlink() && e.Modified != 0 {
			modified := unix.NsecToTimespec(e.ModTime().UnixNano())
			times := []unix.Timespec{modified, modified}
			if err := unix.UtimesNanoAt(unix.AT_FDCWD, filepath.Join(dir, e.Path), times, unix.AT_SYMLINK_NOFOLLOW); err != nil {
				return fmt.Errorf("%s: %w", e.Path, err)
			}
		}
		for line := range strings.Lines(e.Xattrs) {
			if err := setAttribute(filepath.Join(dir, e.Path), line); err != nil {
				return fmt.Errorf("%s: %w", e.Path, err)
			}
		}
	}
	return nil
}

// setAttribute applies one line of Entry.Xattrs. The parents of path are directories, so no link is followed.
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
	if name == modeAttribute {
		return setMode(path, value)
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

// setMode applies the value of modeAttribute. It follows no link, and makes no file setuid or setgid.
func setMode(path, value string) error {
	mode, err := strconv.ParseUint(value, 10, 32)
	if err != nil {
		return err
	}
	info, err := os.Lstat(path)
	switch {
	case err != nil:
		return err
	case info.IsDir():
		return os.Chmod(path, fs.FileMode(mode))
	case info.Mode().IsRegular():
		return os.Chmod(path, fs.FileMode(mode)&(fs.ModePerm|fs.ModeSticky))
	}
	return nil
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

package sandbox

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"strings"

	"golang.org/x/sys/unix"
)

// Overlay is a writable directory at a fixed path. With Lower directories, it is an overlay file system.
// Otherwise it is a bind mount of Upper. The directories may be hidden in the View.
type Overlay struct {
	Lower  []string // never modified; the first directory is on top
	Upper  string   // receives all changes; without Upper, an overlay file system is read-only
	Work   string   // with Lower, an empty directory on the file system of Upper
	Target string   // created if necessary; the parent directory must exist
}

func (o Overlay) mount() error {
	if len(o.Lower) == 0 {
		return View{Alias: Alias{Source: o.Upper, Target: o.Target}}.mountAlias()
	}
	var paths []string // a descriptor's path contains no comma or colon, which separate the options
	for _, dir := range append([]string{o.Upper, o.Work}, o.Lower...) {
		if dir == "" {
			continue
		}
		fd, err := unix.Open(dir, unix.O_PATH|unix.O_DIRECTORY|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0)
		if err != nil {
			return fmt.Errorf("open %s: %w", dir, err)
		}
		defer unix.Close(fd)
		paths = append(paths, descriptorPath(fd))
	}
	if err := os.Mkdir(o.Target, 0o755); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	options := "lowerdir=" + strings.Join(paths[len(paths)-len(o.Lower):], ":")
	if o.Upper != "" {
		options += ",upperdir=" + paths[0] + ",workdir=" + paths[1]
	}
	// Without volatile, the end of the task would sync the whole file system. Linux 5.10 added the option.
	err := unix.Mount("llmos", o.Target, "overlay", unix.MS_NOSUID|unix.MS_NODEV, options+",volatile")
	if err == unix.EINVAL {
		err = unix.Mount("llmos", o.Target, "overlay", unix.MS_NOSUID|unix.MS_NODEV, options)
	}
	if err != nil {
		return fmt.Errorf("mount an overlay at %s: %w", o.Target, err)
	}
	return nil
}

package sandbox

import (
	"errors"
	"fmt"
	"io/fs"
	"os"

	"golang.org/x/sys/unix"
)

// Overlay is a writable directory at a fixed path. With a Lower directory, it is an overlay file system.
// Otherwise it is a bind mount of Upper. The directories may be hidden in the View.
type Overlay struct {
	Lower  string // never modified; may be empty
	Upper  string // receives all changes
	Work   string // with Lower, an empty directory on the file system of Upper
	Target string // created if necessary; the parent directory must exist
}

func (o Overlay) mount() error {
	if o.Lower == "" {
		return View{Alias: Alias{Source: o.Upper, Target: o.Target}}.mountAlias()
	}
	var paths []any // a descriptor's path contains no comma or colon, which separate the options
	for _, dir := range []string{o.Lower, o.Upper, o.Work} {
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
	options := fmt.Sprintf("lowerdir=%s,upperdir=%s,workdir=%s", paths...)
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

package dirarchive

import (
	"bufio"
	"context"
	"os"
	"path/filepath"
)

// WriteFile writes p to a new file in the directory dest, and returns the file's size.
func (p *Piece) WriteFile(root *os.Root, dest string) (int64, error) {
	out, err := os.OpenFile(filepath.Join(dest, p.Name), os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return 0, err
	}
	defer out.Close()
	buffered := bufio.NewWriterSize(out, 256<<10)
	if err := p.Write(root, buffered); err != nil {
		return 0, err
	}
	if err := buffered.Flush(); err != nil {
		return 0, err
	}
	info, err := out.Stat()
	if err != nil {
		return 0, err
	}
	return info.Size(), out.Close()
}

// WriteDir writes the archive of root into the existing directory dest.
func WriteDir(ctx context.Context, root *os.Root, o WalkOptions, dest string) error {
	return Walk(ctx, root, o, func(p *Piece) error {
		_, err := p.WriteFile(root, dest)
		return err
	})
}

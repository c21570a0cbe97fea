package chunk

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
)

// MoveOut moves complete content out of the store into the new directory dst. Files are renamed
// rather than copied, and packs are extracted. A pin does not prevent the move. The content must
// not be open elsewhere.
func (s *Store) MoveOut(d Digest, dst string) error {
	c, err := s.Open(d)
	if err != nil {
		return err
	}
	m := c.Manifest()
	complete := c.IsComplete()
	if err := c.Close(); err != nil || !complete {
		return errors.Join(err, fmt.Errorf("cannot move %s out of the content store: %w", d, ErrNotFound))
	}
	if err := m.CheckLocalNames(); err != nil {
		return err
	}
	tmp := dst + ".moving"
	if err := os.RemoveAll(tmp); err != nil {
		return fmt.Errorf("cannot move %s out of the content store: %w", d, err)
	}
	if err := os.Mkdir(tmp, 0o755); err != nil {
		return fmt.Errorf("cannot move %s out of the content store: %w", d, err)
	}
	if _, packed := m.packedFileCount(); packed {
		return s.moveOutPacked(d, tmp, dst)
	}
	for i, e := range m.Entries {
		path := filepath.Join(tmp, filepath.FromSlash(e.Path))
		if e.Dir {
			err = os.Mkdir(path, 0o700)
		} else if err = os.Rename(filepath.Join(s.contentDir(d, true), dataFileName(i)), path); err == nil {
			err = os.Chmod(path, e.Mode)
		}
		if err != nil {
			return fmt.Errorf("cannot move %s out of the content store: %w", e.Path, err)
		}
	}
	for i := len(m.Entries) - 1; i >= 0; i-- { // innermost first, because a directory's mode may forbid writing
		if e := m.Entries[i]; e.Dir {
			if err := os.Chmod(filepath.Join(tmp, filepath.FromSlash(e.Path)), e.Mode); err != nil {
				return fmt.Errorf("cannot move %s out of the content store: %w", e.Path, err)
			}
		}
	}
	if err := os.Rename(tmp, dst); err != nil {
		return fmt.Errorf("cannot move %s out of the content store: %w", d, err)
	}
	s.Unpin(d)
	s.RemoveIfUnpinned(d)
	return nil
}

// moveOutPacked implements MoveOut for packed content. Each pack is deleted after extraction, so
// the disk need not hold the content twice. The manifest is deleted first, so that the store
// discards the remaining packs if the move is interrupted.
func (s *Store) moveOutPacked(d Digest, tmp, dst string) error {
	c, err := s.Open(d)
	if err != nil {
		return err
	}
	dir := s.contentDir(d, true)
	if err = os.Remove(filepath.Join(dir, manifestFile)); err == nil {
		err = c.extractPacks(context.Background(), tmp, StageOptions{UID: -1, GID: -1}, nil, func(file int) error { return os.Remove(filepath.Join(dir, dataFileName(file))) })
	}
	if err = errors.Join(err, c.Close()); err == nil {
		err = os.Rename(tmp, dst)
	}
	s.Unpin(d)
	s.RemoveIfUnpinned(d)
	if err != nil {
		return errors.Join(fmt.Errorf("cannot move %s out of the content store: %w", d, wrapNoSpace(err)), os.RemoveAll(tmp))
	}
	return nil
}

package chunk

import (
	"archive/tar"
	"crypto/sha256"
	"fmt"
	"os"
	"path"
	"path/filepath"
)

// This file lets StageFiles take over the files of an earlier version instead of copying them again.

const (
	maxPartsBytes  = 16 << 20 // memory for the Parts of packed content; later packs are not recycled
	partEntryBytes = 48       // memory for a PartEntry without its strings
)

// PartKey identifies the paths and the data that one file of a manifest produces when it is staged.
type PartKey [sha256.Size]byte

// Parts lists the entries that each file of a manifest produces. A pack produces many entries.
type Parts map[PartKey][]PartEntry

// PartEntry is a staged file, directory or symbolic link.
type PartEntry struct {
	Path string // starts with the content's name
	Type byte   // a tar type flag
	Mode int64
	Link string
}

// IsRegular reports whether the entry is a regular file.
func (e PartEntry) IsRegular() bool { return e.Type == tar.TypeReg }

// Recycling offers the files of an earlier call to StageFiles with the same owner and ReadWrite access.
// The caller guarantees that the files are unchanged, and that nothing else can reach them.
type Recycling struct {
	// Dir contains only the regular files of Offered and their parent directories. StageFiles consumes
	// the files, even if it fails.
	Dir     string
	Offered Parts
	Staged  Parts // set by StageFiles
}

func (m *Manifest) packKey(file int) PartKey { return m.FileSum(file) }

func (m *Manifest) plainFileKey(file int) PartKey {
	return sha256.Sum256(fmt.Appendf(nil, "%q %x", m.Entries[file].Path, m.FileSum(file)))
}

// takeFile records a file of unpacked content. It moves any offered copy to dst, and reports success.
func (r *Recycling) takeFile(m *Manifest, file int, dst string) bool {
	if r == nil {
		return false
	}
	key := m.plainFileKey(file)
	name := m.Entries[file].Path
	r.record(key, []PartEntry{{Path: name, Type: tar.TypeReg}})
	return r.Offered[key] != nil && os.Rename(filepath.Join(r.Dir, name), dst) == nil
}

// removeRest deletes the files that takeFile has left, so that new copies can use their space.
func (r *Recycling) removeRest() error {
	if r == nil {
		return nil
	}
	return os.RemoveAll(r.Dir)
}

func (r *Recycling) record(key PartKey, entries []PartEntry) {
	if r.Staged == nil {
		r.Staged = Parts{}
	}
	r.Staged[key] = entries
}

// takePacks moves the offered files of m's packs into the empty directory dst, and returns the entries
// of those packs by manifest index. After an error, it returns nil and dst is still empty.
func (r *Recycling) takePacks(m *Manifest, dst string) map[int][]PartEntry {
	if r == nil {
		return nil
	}
	taken := map[int][]PartEntry{}
	wanted := map[PartKey]bool{}
	for file, e := range m.Entries {
		key := m.packKey(file)
		if !e.Dir && r.Offered[key] != nil {
			taken[file] = r.Offered[key]
			wanted[key] = true
		}
	}
	for key, entries := range r.Offered {
		if !wanted[key] && RemovePart(r.Dir, entries) != nil {
			return nil
		}
	}
	if len(taken) == 0 || os.Rename(filepath.Join(r.Dir, m.Name()), filepath.Join(dst, m.Name())) != nil {
		return nil
	}
	return taken
}

// RemovePart deletes the regular files of a part from dir, and the directories that become empty.
func RemovePart(dir string, entries []PartEntry) error {
	for _, e := range entries {
		if !e.IsRegular() {
			continue
		}
		if err := os.RemoveAll(filepath.Join(dir, e.Path)); err != nil {
			return err
		}
		parent := path.Dir(e.Path)
		for parent != "." && os.Remove(filepath.Join(dir, parent)) == nil {
			parent = path.Dir(parent)
		}
	}
	return nil
}

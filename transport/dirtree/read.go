package dirtree

import (
	"archive/tar"
	"encoding/json"
	"io"
	"io/fs"
	"maps"
	"path"
	"slices"
	"strconv"
	"strings"

	"llmos/transport/chunk"
)

// This file returns the entries of content. It has one reader for each encoding of earlier releases.

// Read returns the tree that content holds. The content need not be trusted.
func Read(c Content) (*Tree, error) { return readFiles(c, nil) }

// readFiles is like Read. For content with HasTarPacks, the result has only the entries of the given packs.
func readFiles(c Content, packs chunk.FileSet) (t *Tree, err error) {
	m := c.Manifest()
	t = &Tree{Name: m.Name()}
	if file, found := findIndex(m); found {
		t.Entries, err = readIndex(c, file)
	} else if HasTarPacks(m) {
		t.Entries, err = readTarPacks(c, packs)
	} else {
		t = readManifest(c)
	}
	if err != nil {
		return nil, err
	}
	return t, t.validate()
}

// ReadIndexOrManifest is like Read, and reads no data of files. The entries of content with HasTarPacks are its packs.
func ReadIndexOrManifest(c Content) (*Tree, error) {
	if HasTarPacks(c.Manifest()) {
		return readManifest(c), nil
	}
	return Read(c)
}

// readManifest reads content whose manifest lists all entries.
func readManifest(c Content) *Tree {
	m := c.Manifest()
	entries := make([]Entry, len(m.Entries))
	for i, e := range m.Entries {
		entries[i] = Entry{Path: trimName(e.Path), Mode: e.Mode | fs.ModeDir}
		if !e.Dir {
			entries[i] = Entry{Path: trimName(e.Path), Mode: e.Mode, Size: e.Size, Content: c, File: int32(i)}
		}
	}
	return &Tree{Name: m.Name(), Entries: entries}
}

// trimName removes the content's name from a path of a manifest.
func trimName(name string) string {
	if _, rest, _ := strings.Cut(name, "/"); rest != "" {
		return rest
	}
	return "."
}

// HasTarPacks reports whether releases up to 0.10.0 have stored the directory as tar archives. Such content
// has no index, so a list of all entries needs all data.
func HasTarPacks(m *chunk.Manifest) bool {
	_, isPacked := countTarredFiles(m)
	return isPacked
}

func countTarredFiles(m *chunk.Manifest) (files int, isPacked bool) {
	if len(m.Entries) < 3 || !m.Entries[1].Dir {
		return 0, false
	}
	dir := m.Entries[1].Path
	number, hasPrefix := strings.CutPrefix(dir, m.Name()+"/.llmos-files-")
	files, err := strconv.Atoi(number)
	isOther := func(e chunk.Entry) bool {
		return e.Dir || path.Dir(e.Path) != dir || !strings.HasSuffix(e.Path, ".tar")
	}
	return files, hasPrefix && err == nil && files >= 0 && !slices.ContainsFunc(m.Entries[2:], isOther)
}

func readTarPacks(c Content, packs chunk.FileSet) ([]Entry, error) {
	r := newTarReader()
	for file, e := range c.Manifest().Entries {
		if e.Dir || !packs.Contains(file) {
			continue
		}
		err := readTar(&Entry{Content: c, File: int32(file), Size: e.Size}, func(h *tar.Header, data Entry) error {
			return r.add(trimName(h.Name), h, data)
		})
		if err != nil {
			return nil, err
		}
	}
	return r.Entries, nil
}

// ReadVolume is like Read for a version of a volume.
func ReadVolume(c Content) (*Tree, error) {
	t, err := Read(c)
	if _, hasIndex := findIndex(c.Manifest()); hasIndex || err != nil {
		return t, err
	}
	return ReadPieces(t)
}

// ReadWrittenFiles is like Read for the files that a task has written. Releases up to 0.10.0 have stored the links,
// directories and deletions of a shell in a JSON file.
func ReadWrittenFiles(c Content) (*Tree, error) {
	const layoutName, maxLayoutBytes = ".llmos-layout.json", 64 << 20
	t, err := Read(c)
	if _, hasIndex := findIndex(c.Manifest()); hasIndex || err != nil {
		return t, err
	}
	file := t.finder()(layoutName)
	if file == nil {
		return t, nil
	}
	var layout struct {
		Links         map[string]string
		Dirs, Deleted []string
		DirModes      map[string]fs.FileMode `json:"dir_modes"`
	}
	var reader Reader
	if err := json.NewDecoder(io.LimitReader(reader.Open(file), maxLayoutBytes)).Decode(&layout); err != nil {
		return nil, reader.explain(layoutName, err)
	}
	changes := map[string]Entry{}
	for _, name := range layout.Deleted {
		changes[name] = Entry{Mode: ModeDeleted}
	}
	for _, e := range t.Entries {
		changes[e.Path] = e
	}
	for _, name := range layout.Dirs {
		changes[name] = Entry{Mode: fs.ModeDir | 0o755}
	}
	for name, mode := range layout.DirModes {
		changes[name] = Entry{Mode: fs.ModeDir | mode.Perm()}
	}
	for name, target := range layout.Links {
		changes[name] = Entry{Mode: fs.ModeSymlink, Link: target}
	}
	delete(changes, layoutName)
	m := NewMerger(t.Name)
	replaced := "" // the latest entry that is no directory
	for _, name := range slices.SortedFunc(maps.Keys(changes), comparePaths) {
		e := changes[name]
		if e.Path = name; replaced != "" && isWithin(name, replaced) || strings.Count(name, "/") > maxDepth {
			continue
		}
		if m.Put(e); !e.Mode.IsDir() {
			replaced = name
		}
	}
	return &m.Tree, m.validate()
}

// ReadPieces reads a volume or a shell's packages from release 0.10.0. pieces has the files of that encoding:
// tar archives, and the data of large files that a PAX record names.
func ReadPieces(pieces *Tree) (*Tree, error) {
	byName := map[string]*Entry{}
	for i, e := range pieces.Entries {
		byName[e.Path] = &pieces.Entries[i]
	}
	r := newTarReader()
	for _, name := range slices.Sorted(maps.Keys(byName)) {
		if !strings.HasSuffix(name, ".tar") || !byName[name].Mode.IsRegular() {
			continue
		}
		err := readTar(byName[name], func(h *tar.Header, data Entry) error {
			if piece, isLarge := h.PAXRecords["LLMOS.data"]; isLarge {
				if byName[piece] == nil || !strings.HasSuffix(piece, ".data") {
					return invalidError("the data of %q is missing", h.Name)
				}
				data = *byName[piece]
				delete(byName, piece)
			}
			data.Modified = EncodeTime(h.ModTime)
			return r.add(h.Name, h, data)
		})
		if err != nil {
			return nil, err
		}
	}
	t := &Tree{Name: pieces.Name, Entries: r.Entries}
	return t, t.validate()
}

// readTar calls visit with each header of a tar archive, and the location of its data.
func readTar(archive *Entry, visit func(h *tar.Header, data Entry) error) error {
	var reader Reader
	file := reader.Open(archive)
	in := tar.NewReader(file)
	for {
		h, err := in.Next()
		if err == io.EOF {
			return nil
		}
		if err != nil {
			return reader.explain("a pack", err)
		}
		at, _ := file.Seek(0, io.SeekCurrent) // cannot fail
		if h.Size < 0 || h.Size > archive.Size-at {
			return invalidError("%q is larger than its pack", h.Name)
		}
		if err := visit(h, Entry{Content: archive.Content, File: archive.File, Offset: archive.Offset + at, Size: h.Size}); err != nil {
			return err
		}
	}
}

// tarReader collects the entries of tar archives.
type tarReader struct{ *Merger }

func newTarReader() tarReader {
	r := tarReader{NewMerger("")}
	r.addDir(".")
	return r
}

// add appends an entry, and the directories that the archive omits. An entry replaces an earlier one with its path.
func (r tarReader) add(name string, h *tar.Header, e Entry) error {
	name = path.Clean(name)
	if len(r.Entries) >= MaxEntries || path.IsAbs(name) || strings.Count(name, "/") > maxDepth {
		return invalidError("%q is outside the limits of a directory", name)
	}
	switch h.Typeflag {
	case tar.TypeReg:
		e.Mode = 0
		e.Link = ""
	case tar.TypeDir:
		e = Entry{Mode: fs.ModeDir, Modified: e.Modified}
	case tar.TypeSymlink:
		e = Entry{Mode: fs.ModeSymlink, Link: h.Linkname}
	case tar.TypeChar:
		e = Entry{Mode: ModeDeleted}
	case tar.TypeLink:
		first := r.Find(h.Linkname)
		if first == nil || !first.Mode.IsRegular() {
			return invalidError("the hard link %q has no earlier file", name)
		}
		first.Link = first.Path
		e = *first
		h.Mode = unixMode(e.Mode)
	default:
		return invalidError("%q has the unknown type %q", name, h.Typeflag)
	}
	e.Path = name
	e.Mode = fileMode(e.Mode.Type(), h.Mode)
	for _, attr := range overlayXattrs {
		if value, isSet := h.PAXRecords["SCHILY.xattr."+attr]; isSet {
			e.Xattrs = appendXattr(e.Xattrs, attr, value)
		}
	}
	r.Put(e)
	return nil
}

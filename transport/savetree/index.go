// Package savetree defines the stored form of a job's checkpoint directory.
//
// Each rank stores its directory as a part: chunk content that holds the regular files below FilesDir,
// and an [Index] at IndexPath. The index has what a manifest cannot express: links, directories, times,
// deletions, and which files belong to one save. [Merge] combines the parts of a recovery point into
// the directory that the ranks would have shared.
//
// The package does no I/O. Agents record and restore trees, and clients and servers read them.
package savetree

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net/url"
	"path"
	"slices"
	"strings"
	"unicode/utf8"

	"llmos/transport/chunk"
	"llmos/transport/dirtree"
)

// Paths in a part, relative to chunk.TreeName.
const (
	IndexPath = "index.json"
	FilesDir  = "files"
)

// Limits of a part.
const (
	MaxFiles      = 50_000 // files, links and directories
	MaxIndexBytes = 64 << 20
)

// NoStep is the step of an entry that has none.
const NoStep = -1

// DirBits has the bits of a directory's mode that a part keeps besides the permissions.
const DirBits = fs.ModeSetgid | fs.ModeSticky

// Kind is the role of an entry.
type Kind string

// The kinds of entries.
const (
	Save Kind = "save" // training state
	Side Kind = "side" // a pointer, a configuration file, or an empty directory
	Log  Kind = "log"  // a log or an image, which is stored as it is
)

// Index describes one rank's directory. All paths are slash-separated and relative to the directory.
// All times are Unix nanoseconds from the clocks of the nodes.
type Index struct {
	Name     string `json:"name"` // base name of the directory
	Rank     int32  `json:"rank"`
	Leads    bool   `json:"leads,omitempty"` // this rank decides which saves the job retains
	Primary  string `json:"primary"`         // path that LLMOS_RESUME names
	Started  int64  `json:"started"`         // when the job, or the job that it resumed from, first started
	Recorded int64  `json:"recorded"`

	Entries   []Entry   `json:"entries"`
	Removed   []Removal `json:"removed,omitempty"`   // oldest first
	Forgotten int64     `json:"forgotten,omitempty"` // removals up to this time are no longer listed
	Rotating  []string  `json:"rotating,omitempty"`  // the series from which the script has deleted an entry

	// Modes has the new permissions of restored files. Another rank's part may have those files.
	Modes []ModeChange `json:"modes,omitempty"`
	// Parents has the directories above the entries, sorted by path. An index of 0.10.0 or earlier has none.
	Parents []File `json:"parents,omitempty"`
}

// ModeChange records that a rank has changed only the permissions of a restored file.
type ModeChange struct {
	Path    string      `json:"path"`
	Mode    fs.FileMode `json:"mode"`
	Changed int64       `json:"changed"`
}

// Entry is a file or directory that a script writes as one unit, such as step-100.
type Entry struct {
	Path   string `json:"path"`
	Kind   Kind   `json:"kind"`
	Series string `json:"series"` // the path without the numbers that change from save to save
	Step   int64  `json:"step"`
	Rank   int32  `json:"rank"`  // the rank that recorded the entry
	Level  uint32 `json:"level"` // lower levels are preferred for LLMOS_RESUME

	Shard     bool `json:"shard,omitempty"`     // only another rank can know that the save is finished
	Inherited bool `json:"inherited,omitempty"` // an earlier attempt or another job wrote the entry
	OtherJob  bool `json:"other_job,omitempty"` // another job wrote the entry
	Announced bool `json:"announced,omitempty"`
	Rewritten bool `json:"rewritten,omitempty"` // more than one save wrote to this path
	Renamed   bool `json:"renamed,omitempty"`   // the attempt gave a restored save this name, so no other rank has the entry

	Began   int64 `json:"began"`
	Written int64 `json:"written"`
	// When the save began, if the rank's earlier saves show that this entry is one of several; otherwise 0.
	Joined int64 `json:"joined,omitempty"`
	// The number and size of the files that this rank wrote in the entry's latest save.
	WrittenFiles int   `json:"written_files"`
	WrittenBytes int64 `json:"written_bytes"`

	Files []File `json:"files"` // the entry itself and everything below it, parents first
}

// File is a regular file, a directory or a symbolic link.
type File struct {
	Path      string      `json:"path"`
	Mode      fs.FileMode `json:"mode"`
	Size      int64       `json:"size,omitempty"`
	Link      string      `json:"link,omitempty"`
	Modified  int64       `json:"modified"`
	Changed   int64       `json:"changed"` // when the rank wrote or renamed the file
	Inherited bool        `json:"inherited,omitempty"`
	// The regular files of one part with the same nonzero HardLink are names of one file. The manifest has each name.
	HardLink int `json:"hard_link,omitempty"`
	// Only the stored form uses this field. Release 0.10.0 takes an index with those bits in Mode for corrupt.
	DirBits fs.FileMode `json:"dir_bits,omitempty"`

	ModeChanged int64 `json:"-"` // when the rank changed the permissions of a restored file; see Index.Modes

	// Merge sets these fields.
	Part   int    `json:"-"` // position of the part that has the file
	Stored string `json:"-"` // path in the manifest of that part
}

// Removal records that a path and everything below it is no longer in the tree.
type Removal struct {
	Path       string `json:"path"`
	Before     int64  `json:"before"`              // later changes of other ranks are not affected
	Dropped    bool   `json:"dropped,omitempty"`   // the retention rule omits the path; the script did not delete it
	Step       int64  `json:"step,omitempty"`      // with Dropped: the step of the save
	IsShare    bool   `json:"share,omitempty"`     // with Dropped: no other rank has the files
	IsRestored bool   `json:"restored,omitempty"`  // with IsShare: an earlier attempt wrote the save
	Inherited  bool   `json:"inherited,omitempty"` // an earlier attempt removed the path
}

// StoredPath returns the path of a file in the manifest of a part.
func StoredPath(name string) string { return path.Join(chunk.TreeName, FilesDir, name) }

// IsWithin reports whether name is dir or is below dir.
func IsWithin(name, dir string) bool {
	rest, found := strings.CutPrefix(name, dir)
	return found && (rest == "" || rest[0] == '/')
}

// SelectParents returns the directories that are above an entry of the index, sorted by path. Of several
// directories with one path, it returns the first.
func (x *Index) SelectParents(dirs []File) (parents []File) {
	isWanted := map[string]bool{}
	for i := range x.Entries {
		for dir := path.Dir(x.Entries[i].Path); dir != "." && !isWanted[dir]; dir = path.Dir(dir) {
			isWanted[dir] = true
		}
	}
	for _, dir := range dirs {
		if isWanted[dir.Path] {
			isWanted[dir.Path] = false
			parents = append(parents, dir)
		}
	}
	slices.SortFunc(parents, func(a, b File) int { return strings.Compare(a.Path, b.Path) })
	return parents
}

// Encode returns the stored form of the index.
func (x *Index) Encode() ([]byte, error) {
	escaped := *x
	escaped.Entries = slices.Clone(x.Entries)
	for i := range escaped.Entries {
		escaped.Entries[i].Files = slices.Clone(escaped.Entries[i].Files)
	}
	escaped.Removed = slices.Clone(x.Removed)
	escaped.Rotating = slices.Clone(x.Rotating)
	escaped.Modes = slices.Clone(x.Modes)
	escaped.Parents = slices.Clone(x.Parents)
	escaped.forEachName(func(name *string) { *name = escapeName(*name) })
	escaped.forEachFile(func(f *File) {
		f.DirBits = f.Mode & DirBits
		f.Mode &^= DirBits
	})
	return json.Marshal(&escaped)
}

// Decode parses an untrusted index. Every path in the result stays inside the directory.
func Decode(data []byte) (*Index, error) {
	x := &Index{}
	err := json.Unmarshal(data, x)
	x.forEachName(func(name *string) {
		unescaped, unescapeErr := url.PathUnescape(*name)
		if unescapeErr != nil {
			err = unescapeErr
		}
		*name = unescaped
	})
	if err == nil {
		err = x.validate()
	}
	if err != nil {
		return nil, fmt.Errorf("%w: invalid index of a checkpoint directory: %w", chunk.ErrCorrupt, err)
	}
	x.forEachFile(func(f *File) {
		f.Mode = dirtree.StoredMode(f.Mode | f.DirBits&DirBits)
		f.DirBits = 0
	})
	return x, nil
}

func (x *Index) validate() error {
	if x.Primary != "" && !isLocalName(x.Primary) {
		return fmt.Errorf("invalid path %q", x.Primary)
	}
	for _, dir := range x.Parents {
		if !isLocalName(dir.Path) || dir.Mode&^fs.ModePerm != fs.ModeDir {
			return fmt.Errorf("invalid directory %q", dir.Path)
		}
	}
	count := 0
	for _, e := range x.Entries {
		if !isLocalName(e.Path) {
			return fmt.Errorf("invalid path %q", e.Path)
		}
		for _, f := range e.Files {
			if !isLocalName(f.Path) || !IsWithin(f.Path, e.Path) {
				return fmt.Errorf("invalid path %q", f.Path)
			}
			if kind := f.Mode &^ fs.ModePerm; kind != 0 && kind != fs.ModeDir && kind != fs.ModeSymlink {
				return fmt.Errorf("invalid mode of %q", f.Path)
			}
		}
		count += len(e.Files)
	}
	if count > chunk.MaxEntries {
		return errors.New("there are too many files")
	}
	return nil
}

func isLocalName(name string) bool {
	return path.Clean(name) == name && name != "." && !path.IsAbs(name) && !IsWithin(name, "..") && !strings.ContainsRune(name, 0)
}

// forEachName calls fn for each field that holds a file name.
func (x *Index) forEachName(fn func(*string)) {
	fn(&x.Name)
	fn(&x.Primary)
	for i := range x.Entries {
		e := &x.Entries[i]
		fn(&e.Path)
		fn(&e.Series)
	}
	x.forEachFile(func(f *File) {
		fn(&f.Path)
		fn(&f.Link)
	})
	for i := range x.Removed {
		fn(&x.Removed[i].Path)
	}
	for i := range x.Rotating {
		fn(&x.Rotating[i])
	}
	for i := range x.Modes {
		fn(&x.Modes[i].Path)
	}
}

// forEachFile calls fn for the files of all entries, and for their parents.
func (x *Index) forEachFile(fn func(*File)) {
	for _, e := range x.Entries {
		for i := range e.Files {
			fn(&e.Files[i])
		}
	}
	for i := range x.Parents {
		fn(&x.Parents[i])
	}
}

// escapeName makes a name valid UTF-8, which JSON requires and file systems do not.
func escapeName(name string) string {
	if utf8.ValidString(name) && !strings.Contains(name, "%") {
		return name
	}
	return url.PathEscape(name)
}

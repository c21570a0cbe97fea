package project

import (
	"context"
	"os"
	"path"
	"path/filepath"
	"strings"

	"golang.org/x/text/unicode/norm"
)

// gitKind is the set of roles in which git lists a path. A path has several roles if, for example,
// a directory has replaced a tracked file.
type gitKind uint8

const (
	gitTracked    gitKind = 1 << iota // a tracked file or link
	gitUntracked                      // a file or link that is neither tracked nor ignored
	gitSubmodule                      // a tracked repository
	gitRepository                     // a repository that is neither tracked nor ignored
	gitParent                         // a directory that contains a listed path

	gitAnyFile = gitTracked | gitUntracked
	gitAnyDir  = gitSubmodule | gitRepository | gitParent
)

// gitFiles has the paths below a directory that git lists as tracked or not ignored. The paths are
// slash-separated and relative to that directory. A tracked path may be missing on disk.
type gitFiles struct {
	dir    string
	kinds  map[string]gitKind
	folded map[string]string // listed paths by foldName; built on first use
}

// listGitFiles runs git ls-files in dir. git does not search for untracked files in the directories
// that match a pattern in skip.
func listGitFiles(ctx context.Context, dir string, skip []string) (*gitFiles, error) {
	args := []string{"ls-files", "-z", "-t", "--stage", "--cached", "--others", "--exclude-standard"}
	for _, p := range skip {
		args = append(args, "--exclude="+p)
	}
	out, err := Git(ctx, dir, args...)
	if err != nil {
		return nil, err
	}
	text := string(out)
	f := &gitFiles{dir: dir, kinds: make(map[string]gitKind, min(strings.Count(text, "\x00"), MaxEntries))}
	for record := range strings.SplitSeq(text, "\x00") {
		// A record is "? PATH" or "TAG MODE OBJECT STAGE\tPATH".
		tag, name, _ := strings.Cut(record, " ")
		kind := gitUntracked
		if tag != "?" {
			if kind = gitTracked; strings.HasPrefix(name, "160000 ") {
				kind = gitSubmodule
			}
			_, name, _ = strings.Cut(name, "\t")
		} else if trimmed, ok := strings.CutSuffix(name, "/"); ok {
			name, kind = trimmed, gitRepository
		}
		if name != "" {
			f.add(name, kind)
		}
	}
	return f, nil
}

func (f *gitFiles) add(name string, kind gitKind) {
	f.kinds[name] |= kind
	for name = path.Dir(name); name != "." && f.kinds[name]&gitParent == 0; name = path.Dir(name) {
		f.kinds[name] |= gitParent
	}
}

// kindOf returns the roles of a path that exists on disk. On macOS and Windows, git can spell the
// path with another case or Unicode normalization form than the directory does.
func (f *gitFiles) kindOf(name string) gitKind {
	if kind, ok := f.kinds[name]; ok {
		return kind
	}
	if f.folded == nil {
		f.folded = make(map[string]string, len(f.kinds))
		for listed := range f.kinds {
			f.folded[foldName(listed)] = listed
		}
	}
	listed, ok := f.folded[foldName(name)]
	if !ok {
		return 0
	}
	info, err := os.Lstat(filepath.Join(f.dir, name))
	listedInfo, listedErr := os.Lstat(filepath.Join(f.dir, listed))
	if err != nil || listedErr != nil || !os.SameFile(info, listedInfo) {
		return 0
	}
	return f.kinds[listed]
}

func foldName(name string) string { return strings.ToLower(norm.NFC.String(name)) }

package project

import (
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// The generated names avoid everything that llmos excludes on its own.
var (
	generatedNames = []string{"a", "b", "ab", "abc", "data", "Data", "src", "a.py", "b.py", "a.log", "B.LOG", "x1", "x2", ".hidden", "a b", "end ", "#x", "!x",
		"[a]", "a*", "a?", `a\b`, "é", "e\u0301x", "日本", "-", "]", "a\tb", "a\nb", `"q"`, "Icon\r", "\xff"}
	generatedGlobs = []string{"*", "*", "**", "**", "***", "?", "??", "*.py", "*.log", "a*", "*a*", "*b", "a*c", "**.py", "*a**", "?*?", "*.*", ".*", "[ab]", "[a-c]*", "[!a]",
		"[^a-d]*", "[]]", "[]a]", "[!]]", "[a-]", "[-a]", "[c-a]", `[\]]`, `[\a-\c]`, "[a-b-x]*", "[[]a]", "x[0-9]", "x[[:digit:]]", "[[:alpha:]][[:alnum:]]", "*[[:space:]]*",
		"[[:upper:]]*", "[[:punct:]]*", "[[:alpha:]-z]", "[[:nothing:]]", "[[:a]", "[[:]", "[a", "[a/b]", `a\`, `\a`, `a\/b`, `*\/a`, `**\/a`, "[é]*", "Icon[\r]", "Icon\r\r", "", "."}
)

// treeGenerator creates random directory trees with random ignore files.
type treeGenerator struct {
	*rand.Rand
	t     *testing.T
	dir   string
	dirs  []string
	paths []string // files, links and directories
	log   strings.Builder
}

func pickRandom(g *treeGenerator, options ...string) string { return options[g.IntN(len(options))] }

func (g *treeGenerator) addEntries(dir string, depth int) {
	g.dirs = append(g.dirs, dir)
	for range 2 + g.IntN(4) {
		name := path.Join(dir, pickRandom(g, generatedNames[:8+g.IntN(len(generatedNames)-7)]...))
		if _, err := os.Lstat(filepath.Join(g.dir, name)); err == nil {
			continue
		}
		g.paths = append(g.paths, name)
		if depth < 3 && g.IntN(3) == 0 {
			g.addEntries(name, depth+1)
		} else {
			writeTree(g.t, g.dir, name, "")
		}
	}
}

// randomIgnorePattern returns a line that is derived from a path below dir, so that the line often
// matches.
func (g *treeGenerator) randomIgnorePattern(dir string) string {
	below := slices.DeleteFunc(slices.Clone(g.paths), func(name string) bool { return dir != "." && !strings.HasPrefix(name, dir+"/") })
	elements := strings.Split(strings.TrimPrefix(pickRandom(g, below...), dir+"/"), "/")
	if g.IntN(2) == 0 {
		elements = elements[g.IntN(len(elements)):]
	}
	for i, element := range elements {
		switch n := g.IntN(10); {
		case n < 4:
			elements[i] = pickRandom(g, generatedGlobs...)
		case n < 8:
			elements[i] = escapePattern(element)
		}
	}
	return pickRandom(g, "", "", "", "", "", "!", "!", "!", "#", `\`, " ") + pickRandom(g, "", "", "", "/", "**/") + strings.Join(elements, "/") +
		pickRandom(g, "", "", "", "", "/", "/", "/*", "/**", "/**/", "/**/a") + pickRandom(g, "", "", "", "", "", "", " ", "  ", `\ `, "\t")
}

func (g *treeGenerator) writeIgnoreFile(file, dir string) {
	var lines []string
	for range 1 + g.IntN(5) {
		lines = append(lines, g.randomIgnorePattern(dir))
	}
	newline := pickRandom(g, "\n", "\n", "\r\n")
	text := pickRandom(g, "", "", "", "\ufeff") + strings.Join(lines, newline) + pickRandom(g, "", newline)
	writeTree(g.t, filepath.Dir(file), filepath.Base(file), text)
	fmt.Fprintf(&g.log, "%q: %q\n", file, text)
}

// snapshotFiles returns the sorted paths of the files and links in a snapshot of dir.
func snapshotFiles(t *testing.T, dir string) (names []string) {
	t.Helper()
	_, s := listFiles(t, dir)
	for _, e := range s.Listing.Entries[1:] {
		if !e.Mode.IsDir() {
			names = append(names, e.Path)
		}
	}
	slices.Sort(names)
	return names
}

// filesListedByGit returns the sorted paths that git lists in dir and that exist.
func filesListedByGit(t *testing.T, dir string) (names []string) {
	t.Helper()
	for name := range strings.SplitSeq(runGit(t, dir, "ls-files", "-z", "--cached", "--others", "--exclude-standard"), "\x00") {
		if info, err := os.Lstat(filepath.Join(dir, name)); err == nil && info.Mode()&fs.ModeDir == 0 {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}

func TestSnapshotEqualsGitListOnGeneratedTrees(t *testing.T) {
	trees := 500
	if testing.Short() {
		trees = 40
	}
	for seed := range trees {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			home := requireGit(t)
			g := &treeGenerator{Rand: rand.New(rand.NewPCG(uint64(seed), 0)), t: t, dir: t.TempDir()}
			// Writing the repository directly saves one process for each tree.
			writeTree(t, g.dir, ".git/HEAD", "ref: refs/heads/main\n", ".git/objects/info/packs", "", ".git/refs/heads/.keep", "")
			g.addEntries(".", 0)
			for _, dir := range g.dirs {
				if dir == "." || g.IntN(3) == 0 {
					g.writeIgnoreFile(filepath.Join(g.dir, dir, ".gitignore"), dir)
				}
			}
			for _, file := range []string{filepath.Join(g.dir, ".git/info/exclude"), filepath.Join(home, ".config/git/ignore"), filepath.Join(home, "excludes")} {
				if g.IntN(3) == 0 {
					g.writeIgnoreFile(file, ".")
				}
			}
			if g.IntN(2) == 0 {
				writeTree(t, home, ".gitconfig", "[core]\n\texcludesFile = ~/excludes\n")
			}
			// A directory that its repository ignores is uploaded, although git lists nothing in it.
			start := filepath.Join(g.dir, pickRandom(g, ".", pickRandom(g, g.dirs...)))
			want := filesListedByGit(t, start)
			if len(want) == 0 {
				start = g.dir
				want = filesListedByGit(t, start)
			}
			compare := func(situation string) {
				t.Helper()
				if got := snapshotFiles(t, start); !slices.Equal(got, want) {
					t.Errorf("%s, the snapshot of %q has\n%q, want\n%q\n%s", situation, start, got, want, &g.log)
				}
			}
			compare("with untracked files")
			searchPath := os.Getenv("PATH")
			t.Setenv("PATH", "")
			compare("without git")
			t.Setenv("PATH", searchPath)

			tracked := []string{pickRandom(g, g.paths...), pickRandom(g, g.paths...), pickRandom(g, g.paths...)}
			runGit(t, g.dir, append([]string{"--literal-pathspecs", "add", "--force", "--"}, tracked...)...)
			if g.IntN(3) == 0 && !slices.Contains(g.dirs, tracked[0]) {
				if err := os.Remove(filepath.Join(g.dir, tracked[0])); err != nil {
					t.Fatal(err)
				}
			}
			want = filesListedByGit(t, start)
			compare(fmt.Sprintf("after git add %q", tracked))
		})
	}
}

// The trees have no ! lines, because only llmos lets such a line reach into an excluded directory.
func TestIgnoreFilesOfParentsApplyAsInGit(t *testing.T) {
	requireGit(t)
	trees := 150
	if testing.Short() {
		trees = 30
	}
	for seed := range trees {
		g := &treeGenerator{Rand: rand.New(rand.NewPCG(uint64(seed), 1)), t: t, dir: t.TempDir()}
		writeTree(t, g.dir, ".git/HEAD", "ref: refs/heads/main\n", ".git/objects/info/packs", "", ".git/refs/heads/.keep", "")
		g.addEntries(".", 0)
		for _, dir := range g.dirs {
			text := ""
			for range 3 {
				text += strings.TrimLeft(g.randomIgnorePattern(dir), "!") + "\n"
			}
			text = strings.ReplaceAll(text, "\r", "?") // unlike git, llmos accepts CR as a line ending
			text = strings.ToValidUTF8(text, "?")      // unlike git, llmos rejects an invalid byte
			writeTree(t, filepath.Join(g.dir, dir), IgnoreFile, text)
			fmt.Fprintf(&g.log, "%q: %q\n", dir, text)
		}
		start := filepath.Join(g.dir, pickRandom(g, g.dirs...))
		listed := runGit(t, start, "ls-files", "-z", "--others", "--exclude-per-directory="+IgnoreFile)
		if listed == "" { // a line may exclude the directory itself
			continue
		}
		want := strings.Split(strings.TrimSuffix(listed, "\x00"), "\x00")
		slices.Sort(want)
		if got := snapshotFiles(t, start); !slices.Equal(got, want) {
			t.Errorf("seed %d: the snapshot of %q has\n%q, want\n%q\n%s", seed, start, got, want, &g.log)
		}
	}
}

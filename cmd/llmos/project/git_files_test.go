package project

import (
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// isolateGitConfig hides the git settings of the user and the system, and returns the new home
// directory.
func isolateGitConfig(t *testing.T) (home string) {
	home = t.TempDir()
	t.Setenv("HOME", home)
	t.Setenv("GIT_CONFIG_NOSYSTEM", "1")
	for _, name := range []string{"XDG_CONFIG_HOME", "GIT_CONFIG_GLOBAL", "GIT_CONFIG_COUNT"} {
		t.Setenv(name, "")
		os.Unsetenv(name)
	}
	return home
}

// requireGit is like isolateGitConfig, but skips the test if git is not installed.
func requireGit(t *testing.T) (home string) {
	if _, err := exec.LookPath("git"); err != nil {
		t.Skip("git is not installed")
	}
	return isolateGitConfig(t)
}

func runGit(t *testing.T, dir string, args ...string) (output string) {
	t.Helper()
	out, err := Git(t.Context(), dir, append([]string{"-c", "user.name=test", "-c", "user.email=test@example.com", "-c", "protocol.file.allow=always"}, args...)...)
	if err != nil {
		t.Fatalf("git %q failed: %v", args, err)
	}
	return string(out)
}

// writeAndCommitFiles is like writeTree, but also commits every file to a repository in the directory.
func writeAndCommitFiles(t *testing.T, dir string, pairs ...string) (rootDir string) {
	t.Helper()
	dir = writeTree(t, dir, pairs...)
	runGit(t, dir, "init")
	runGit(t, dir, "add", "--force", ".")
	runGit(t, dir, "commit", "--message", "add files")
	return dir
}

func TestSnapshotHasTrackedFilesThatAPatternIgnores(t *testing.T) {
	requireGit(t)
	dir := writeAndCommitFiles(t, "", ".gitignore", "data/\n*.log\n", "data/labels.json", "", "a.log", "", "deleted", "", "docs/a", "", ".env", "", "venv/pyvenv.cfg", "")
	writeTree(t, dir, "data/big.bin", "", "data/sub/big.bin", "", "b.log", "", "new.py", "", IgnoreFile, "/docs\n")
	if err := os.Remove(filepath.Join(dir, "deleted")); err != nil {
		t.Fatal(err)
	}
	checkSnapshot(t, dir, "a.log data/labels.json new.py", ignoredNotice("docs/, b.log, data/sub/, data/big.bin"),
		credentialsNotice(".env", ".env"))
}

func TestSnapshotIgnoresTheRepositoryOfASurroundingHook(t *testing.T) {
	requireGit(t)
	dir, other := writeAndCommitFiles(t, "", ".gitignore", "*.log\n", "a.log", ""), writeAndCommitFiles(t, "", "b.log", "")
	writeTree(t, dir, "b.log", "")
	t.Setenv("GIT_DIR", filepath.Join(other, ".git"))
	t.Setenv("GIT_WORK_TREE", other)
	t.Setenv("GIT_INDEX_FILE", filepath.Join(other, ".git", "index"))
	checkSnapshot(t, dir, "a.log", ignoredNotice("b.log"))
}

func TestSnapshotFollowsTheRulesOfNestedRepositories(t *testing.T) {
	requireGit(t)
	inner := writeAndCommitFiles(t, "", ".gitignore", "*.o\n", "inner.o", "")
	library := writeAndCommitFiles(t, "", ".gitignore", "*.tmp\n", "lib.log", "")
	runGit(t, library, "submodule", "add", inner, "inner")
	runGit(t, library, "commit", "--message", "add a submodule")
	dir := writeAndCommitFiles(t, "", ".gitignore", "*.log\nlib\nhidden\n")
	runGit(t, dir, "submodule", "add", "--force", library, "lib")
	checkSnapshot(t, dir, ".gitmodules lib/.gitmodules lib/lib.log",
		"uploading empty directories for submodules that are not initialized: lib/inner; to get their files, run: git submodule update --init --recursive")

	runGit(t, dir, "submodule", "update", "--init", "--recursive")
	writeTree(t, dir, "lib/new.log", "", "lib/new.tmp", "", "lib/inner/new.o", "", "lib/inner/new.c", "")
	writeAndCommitFiles(t, filepath.Join(dir, "clone"), ".gitignore", "*.bin\n", "tracked.bin", "")
	writeTree(t, dir, "clone/untracked.bin", "")
	writeAndCommitFiles(t, filepath.Join(dir, "hidden"), "a", "")
	checkSnapshot(t, dir, ".gitmodules clone/tracked.bin lib/.gitmodules lib/inner/inner.o lib/inner/new.c lib/lib.log lib/new.log", ignoredNotice("hidden/, clone/untracked.bin, lib/new.tmp, lib/inner/new.o"))
}

func TestSnapshotOfSparseLinkedWorktree(t *testing.T) {
	requireGit(t)
	repository, dir := writeAndCommitFiles(t, "", "app/main.py", "", "other/a", ""), filepath.Join(t.TempDir(), "linked")
	runGit(t, repository, "worktree", "add", dir)
	runGit(t, dir, "sparse-checkout", "set", "app")
	writeTree(t, repository, ".git/info/exclude", "private\n")
	writeTree(t, dir, "app/private", "", "app/new.py", "")
	checkSnapshot(t, dir, "app/main.py app/new.py", ignoredNotice("app/private"))
	t.Setenv("PATH", "")
	checkSnapshot(t, dir, "app/main.py app/new.py",
		"git is not installed, so llmos also omits tracked files that match a .gitignore file; install git, or add a ! line for each such file to .llmosignore", ignoredNotice("app/private"))
}

func TestSnapshotOfDirectoryThatItsRepositoryIgnores(t *testing.T) {
	requireGit(t)
	dir := writeAndCommitFiles(t, "", ".gitignore", "*\n", "try/tracked.log", "")
	writeTree(t, dir, "try/.gitignore", "*.log\n", "try/main.py", "", "try/sub/a.py", "", "try/other.log", "")
	checkSnapshot(t, filepath.Join(dir, "try"), "main.py sub/a.py tracked.log", ignoredNotice("other.log"))
}

func TestSnapshotUsesPatternsIfGitFails(t *testing.T) {
	requireGit(t)
	dir := realPath(writeAndCommitFiles(t, "", ".gitignore", "*.log\n", "a.log", "", "main.py", ""))
	writeTree(t, dir, ".git/index", "corrupt")
	_, cause := Git(t.Context(), dir, "ls-files")
	if cause == nil {
		t.Fatal("git ls-files succeeded with a corrupt index, want an error")
	}
	checkSnapshot(t, dir, "main.py", "git cannot list the files in "+dir+": "+cause.Error()+
		"; llmos applies the .gitignore files itself, also to tracked files; to see git's advice, run git status in that directory", ignoredNotice("a.log"))
}

func TestSnapshotReportsIgnoreFilesThatGitCannotRead(t *testing.T) {
	requireGit(t)
	dir := realPath(writeAndCommitFiles(t, "", ".gitignore", "\xff\xfea\x00\n\x00", "old/.gitignore", "a\rb\r", "sub/a", ""))
	createSymlinks(t, dir, "sub/.gitignore", "a")
	checkSnapshot(t, dir, "sub/a", dir+"/.gitignore has no effect, because git cannot read UTF-16; save the file as UTF-8",
		dir+"/old/.gitignore has no effect, because git does not accept CR as a line ending; save the file with LF line endings",
		dir+"/sub/.gitignore has no effect, because git does not read a .gitignore that is a symbolic link; replace the link with a copy of its target")
}

func TestSnapshotKeepsEmptyDirectoriesThatAreNotIgnored(t *testing.T) {
	requireGit(t)
	dir := writeAndCommitFiles(t, "", ".gitignore", "*.log\nbuild/\n", IgnoreFile, "!build/**/*.h\n")
	_, s := listFiles(t, writeTree(t, dir, "logs/a.log", "", "build/obj/a.o", ""))
	var dirs []string
	for _, e := range s.Listing.Entries[1:] {
		if e.Mode.IsDir() {
			dirs = append(dirs, e.Path)
		}
	}
	if want := []string{"logs"}; !slices.Equal(dirs, want) {
		t.Errorf("the snapshot has the directories %q, want %q", dirs, want)
	}
}

// A hard link stands in for a file system on which two spellings name one file.
func TestGitFilesMatchAnotherSpellingOfTheSameFile(t *testing.T) {
	dir := writeTree(t, "", "Caf\u00e9", "", "Other", "", "other", "")
	if err := os.Link(filepath.Join(dir, "Caf\u00e9"), filepath.Join(dir, "cafe\u0301")); err != nil {
		t.Skip(err)
	}
	files := &gitFiles{dir: dir, kinds: map[string]gitKind{"Caf\u00e9": gitTracked, "Other": gitTracked}}
	for name, want := range map[string]gitKind{"cafe\u0301": gitTracked, "other": 0} {
		if got := files.kindOf(name); got != want {
			t.Errorf("kindOf(%q) = %d, want %d", name, got, want)
		}
	}
}

func TestGitConfigIsReadAsGitReadsIt(t *testing.T) {
	home := requireGit(t)
	dir := writeAndCommitFiles(t, filepath.Join(home, "work", "project"), "main.py", "")
	runGit(t, dir, "branch", "--move", "topic/one")
	writeTree(t, dir, "a", "", "b", "", "C", "")
	writeTree(t, home, "a", "a\nc\n", "b #1", "b\n", "included", "[core]\nexcludesfile = ~/a\n")
	searchPath := os.Getenv("PATH")
	for _, config := range []string{
		"[Core] ExcludesFile=~/a ; comment",
		"\ufeff# [core]\r\n[core]\r\n\texcludesFile = \"~/b #1\"  \r\n",
		"[core]\nexcludesFile = ~/\\\na\nignoreCase\n",
		"[core]\nexcludesFile = ~/a\nexcludesFile =\n",
		"[core \"other\"]\nexcludesFile = ~/a\n[alias]\nx = \"a \\\n[core] excludesFile = ~/a\"\n",
		"[include]\npath = included\n",
		"[includeIf \"gitdir:~/work/\"]\npath = included\n",
		"[includeIf \"gitdir/i:PROJECT/.git\"]\npath = ~/included\n",
		"[includeIf \"gitdir:./private/\"]\npath = included\n",
		"[includeIf \"onbranch:topic/\"]\npath = included\n",
	} {
		writeTree(t, home, ".gitconfig", config)
		t.Setenv("PATH", searchPath)
		want := filesListedByGit(t, dir)
		t.Setenv("PATH", "")
		if got := snapshotFiles(t, dir); !slices.Equal(got, want) {
			t.Errorf("with the settings %q, the snapshot has %q, want %q", config, got, want)
		}
	}
}

func TestPatternWithManyWildcardsDoesNotBacktrackExponentially(t *testing.T) {
	patterns := parsePatterns(strings.Repeat("**/", 50)+strings.Repeat("*a", 50)+"b*", 0, false)
	if excludes(patterns, slices.Repeat([]string{strings.Repeat("a", 200)}, 100), false) {
		t.Error("excludes() = true for a path without the pattern's letter b, want false")
	}
}

func TestSnapshotOfSubdirectoryFollowsIgnoreFilesOfItsRepository(t *testing.T) {
	requireGit(t)
	outside := writeTree(t, realPath(t.TempDir()), IgnoreFile, "*.py")
	dir := writeAndCommitFiles(t, filepath.Join(outside, "repo"),
		IgnoreFile, "*.ckpt\n/main.py\n/a/b/data\n!a/b/data/vocab\n/scratch", "a/"+IgnoreFile, "!keep.ckpt",
		"a/b/main.py", "", "a/b/x.ckpt", "", "a/b/keep.ckpt", "", "a/b/data/big", "", "a/b/data/vocab", "",
		"scratch/try.py", "", "scratch/x.ckpt", "")
	checkSnapshot(t, filepath.Join(dir, "a/b"), "data/vocab keep.ckpt main.py", ignoredNotice("x.ckpt, data/big"))
	scratch := filepath.Join(dir, "scratch")
	checkSnapshot(t, scratch, "try.py", "a .llmosignore file excludes "+scratch+", but the job runs there, "+
		"so llmos omits only the paths inside it that a line matches; to list the uploaded files, use llmos plan", ignoredNotice("x.ckpt"))
}

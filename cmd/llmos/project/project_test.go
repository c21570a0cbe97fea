package project

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// writeTree creates files from pairs of a name and a content, in a new directory if dir is empty.
func writeTree(t *testing.T, dir string, pairs ...string) string {
	t.Helper()
	if dir == "" {
		dir = t.TempDir()
	}
	for i := 0; i < len(pairs); i += 2 {
		path := filepath.Join(dir, pairs[i])
		if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o755), os.WriteFile(path, []byte(pairs[i+1]), 0o644)); err != nil {
			t.Fatal(err)
		}
	}
	return dir
}

func listFiles(t *testing.T, dir string) (files string, s *Snapshot) {
	t.Helper()
	s, err := List(t.Context(), dir, DefaultMaxBytes)
	if err != nil {
		t.Fatal(err)
	}
	var names []string
	for i := range s.Listing.Len() {
		if e := s.Listing.EntryAt(i); !e.Mode.IsDir() && !strings.HasSuffix(e.Path, "ignore") {
			names = append(names, strings.TrimPrefix(e.Path, contentName+"/"))
		}
	}
	return strings.Join(names, " "), s
}

func TestSnapshotFollowsIgnoreFiles(t *testing.T) {
	for _, c := range []struct {
		name, subdir, want string
		tree               []string
	}{
		{"nested .gitignore", "", "a.log sub/keep.tmp", []string{".gitignore", "*.tmp\n", "a.log", "", "a.tmp", "", "sub/.gitignore", "*.log\n!keep.tmp\n", "sub/b.log", "", "sub/keep.tmp", ""}},
		{".llmosignore overrides .gitignore", "", "conf.yaml", []string{".gitignore", "conf.yaml\n", ".llmosignore", "!conf.yaml\ndocs/\n", "conf.yaml", "", "docs/a", ""}},
		{"patterns of the repository apply to a subdirectory", "app", "main.py", []string{".git/info/exclude", "local\n", ".gitignore", "/app/out\n/main.py\n", "app/out/a", "", "app/local", "", "app/main.py", ""}},
		{"a directory that its repository ignores", "scratch/try", "main.py", []string{".git/HEAD", "", ".gitignore", "scratch\n", "scratch/try/main.py", ""}},
		{"Windows line endings and byte order mark", "", "b", []string{".gitignore", "\ufeffa\r\nc\r\n", "a", "", "b", "", "c", ""}},
		{"UTF-16", "", "b", []string{".llmosignore", "\xff\xfea\x00\r\x00\n\x00", "a", "", "b", ""}},
		{"Python environments and caches", "", "env/notes", []string{"any/pyvenv.cfg", "", "conda/conda-meta/x", "", "__pycache__/a.pyc", "", "env/notes", ""}},
	} {
		if got, _ := listFiles(t, filepath.Join(writeTree(t, "", c.tree...), c.subdir)); got != c.want {
			t.Errorf("%s: the snapshot has %q, want %q", c.name, got, c.want)
		}
	}
}

func TestSnapshotOmitsCredentialsUnlessIncluded(t *testing.T) {
	const key = "-----BEGIN OPENSSH PRIVATE KEY-----\n"
	dir := writeTree(t, "", ".env", "", ".env.example", "", "conf/.env.prod", "", "deploy_key", key, "cert.pem", "-----BEGIN CERTIFICATE-----", "gcp.json", key,
		".ssh/config", "", "test.pem", key, IgnoreFile, "!test.pem")
	files, s := listFiles(t, dir)
	if want := ".env.example cert.pem test.pem"; files != want {
		t.Errorf("the snapshot has %q, want %q", files, want)
	}
	if want := []string{".env", ".ssh", "conf/.env.prod", "deploy_key", "gcp.json"}; !slices.Equal(s.Credentials, want) {
		t.Errorf("the omitted credentials are %v, want %v", s.Credentials, want)
	}
}

func TestSnapshotFollowsLinksAndOmitsBrokenOnes(t *testing.T) {
	dir, outside := writeTree(t, "", "a", "1"), writeTree(t, "", "b", "22")
	if err := errors.Join(os.Symlink(outside, filepath.Join(dir, "linked")), os.Symlink("missing", filepath.Join(dir, "broken"))); err != nil {
		t.Fatal(err)
	}
	if files, s := listFiles(t, dir); files != "a linked/b" || s.Bytes != 3 || !slices.Equal(s.Unsupported, []string{"broken"}) {
		t.Errorf("the snapshot has %q with %d bytes, and omits %v", files, s.Bytes, s.Unsupported)
	}
}

func TestPyprojectWithoutDependenciesIsNotARequirementsFile(t *testing.T) {
	dir := writeTree(t, "", "pyproject.toml", "[tool.ruff]\nline-length = 100\n", "requirements.txt", "torch\n")
	for _, step := range [][3]string{{"README", "", "requirements.txt"}, {"pyproject.toml", "[project]\r\ndependencies = []\r\n", "pyproject.toml"}, {"uv.lock", "", "uv.lock"}} {
		if got := DetectRequirements(writeTree(t, dir, step[0], step[1])); got != step[2] {
			t.Errorf("after writing %s: detected %q, want %q", step[0], got, step[2])
		}
	}
}

func TestDependencyHashChangesOnlyWithBuildInputs(t *testing.T) {
	dir := writeTree(t, "", "req/all.txt", "-r base.txt\n-e lib\n", "req/base.txt", "-r all.txt\ntorch\n", "lib/setup.py", "", "install.sh", "")
	hash := func() []byte {
		sum, usesCode, err := HashDependencies(dir, "req/all.txt", "sh install.sh")
		if err != nil || usesCode {
			t.Fatalf("HashDependencies returned usesCode %v and error %v", usesCode, err)
		}
		return sum
	}
	for file, changes := range map[string]bool{"req/base.txt": true, "lib/setup.py": true, "install.sh": true, ".python-version": true, "train.py": false, "lib/model.py": false} {
		before := hash()
		if writeTree(t, dir, file, "changed"); bytes.Equal(before, hash()) == changes {
			t.Errorf("a change of %s changes the hash: %v, want %v", file, !changes, changes)
		}
	}
}

func TestLocalPackageMakesEnvironmentDependOnCode(t *testing.T) {
	for line, want := range map[string]bool{".": true, "./lib": true, "vendor/lib": true, "a-1.0-py3-none-any.whl": true, "a @ file:///a": true, "--find-links wheels": true,
		`source = { directory = "lib" }`: true, "torch==2.9.0": false, "-e .": false, "git+https://example.com/a.git": false, "https://example.com/a.whl": false,
		"-f https://example.com/": false, `source = { editable = "." }`: false} {
		if _, got, _ := HashDependencies(writeTree(t, "", "r.txt", line+"\n"), "r.txt", ""); got != want {
			t.Errorf("%s: usesCode = %v, want %v", line, got, want)
		}
	}
}

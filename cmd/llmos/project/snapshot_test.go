package project

import (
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
	s, err := List(t.Context(), dir, Options{MaxBytes: DefaultMaxBytes})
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

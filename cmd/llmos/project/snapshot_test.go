package project

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"unicode/utf16"

	"llmos/server/gateway/routes"
	"llmos/transport"
)

// writeTree creates files from pairs of a name and a content, in a new directory if dir is empty.
func writeTree(t *testing.T, dir string, pairs ...string) (rootDir string) {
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

// createSymlinks creates links in dir from pairs of a name and a target.
func createSymlinks(t *testing.T, dir string, pairs ...string) {
	t.Helper()
	for i := 0; i < len(pairs); i += 2 {
		if err := os.Symlink(pairs[i+1], filepath.Join(dir, pairs[i])); err != nil {
			t.Fatal(err)
		}
	}
}

// listFiles returns a snapshot of dir, and its files and links other than ignore files.
func listFiles(t *testing.T, dir string, required ...string) (files string, s *Snapshot) {
	t.Helper()
	s, err := List(t.Context(), dir, Options{MaxBytes: DefaultMaxBytes, Required: required})
	if err != nil {
		t.Fatal(err)
	}
	var names []string
	for _, e := range s.Listing.Entries {
		if !e.Mode.IsDir() && !strings.HasSuffix(e.Path, "ignore") {
			names = append(names, e.Path)
		}
	}
	return strings.Join(names, " "), s
}

func checkSnapshot(t *testing.T, dir, wantFiles string, wantNotices ...string) {
	t.Helper()
	files, s := listFiles(t, dir)
	if files != wantFiles {
		t.Errorf("the snapshot has %q, want %q", files, wantFiles)
	}
	if got := s.Notices(); !slices.Equal(got, wantNotices) {
		t.Errorf("Notices() = %q, want %q", got, wantNotices)
	}
}

func ignoredNotice(paths string) string {
	first, _, _ := strings.Cut(paths, ", ")
	return "not uploading ignored paths: " + paths + "; to upload " + first + ", add the line !/" + first + " to .llmosignore"
}

func credentialsNotice(paths, line string) string {
	return "not uploading what looks like credentials: " + paths + "; use llmos secret, or add the line !" + line + " to .llmosignore"
}

func TestSnapshotFollowsIgnoreFiles(t *testing.T) {
	isolateGitConfig(t)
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
		{"a file below an ignored directory", "", "data/v1/vocab.json", []string{".gitignore", "data/", IgnoreFile, "!data/v1/vocab.json\n!*.bin", "data/v1/vocab.json", "", "data/v1/a.bin", ""}},
		{"a file below a directory in .llmosignore", "", "data/a/b.json", []string{IgnoreFile, "/data\n!data/**/*.json", "data/a/b.json", "", "data/a/c.bin", ""}},
		{"a pattern that names no directory", "", "a.json", []string{".gitignore", "data/\n*.json", IgnoreFile, "!*.json\n!**/b.json", "a.json", "", "data/b.json", ""}},
		{"a pattern that names a directory at any depth", "", "x/data/a", []string{".gitignore", "data/\nruns/", IgnoreFile, "!**/data/a", "x/data/a", "", "x/data/b", "", "runs/data/a", ""}},
		{"a negated directory", "", "data/a.bin data/sub/b", []string{".gitignore", "data/*\n*.bin", IgnoreFile, "!data/\n*.tmp", "data/a.bin", "", "data/c.tmp", "", "data/sub/b", "", "data/__pycache__/a", ""}},
		{"an allow list of directories", "", "src/a.py", []string{".gitignore", "*.bin", IgnoreFile, "/*\n!/src", "src/a.py", "", "src/a.bin", "", "b.py", ""}},
		{"an allow list of files", "", "src/a.py", []string{".gitignore", "build/", IgnoreFile, "*\n!*/\n!*.py", "src/a.py", "", "src/a.bin", "", "build/a.py", ""}},
		{"a broad negation", "", "data/a", []string{".gitignore", "data/", IgnoreFile, "!*\n!data/**", "data/a", "", "data/venv/pyvenv.cfg", "", ".hg/a", ""}},
		{"a named environment", "", "one/pyvenv.cfg two/a.py", []string{IgnoreFile, "!one\n!two/a.py", "one/pyvenv.cfg", "", "two/pyvenv.cfg", "", "two/a.py", ""}},
		{"a negation of .git", "", "", []string{IgnoreFile, "!.git\n!.git/HEAD\n!sub/.git", ".git/HEAD", "", "sub/.git", ""}},
		{"another normalization form", "", "", []string{IgnoreFile, "caf\u00e9", "cafe\u0301", ""}},
	} {
		if got, _ := listFiles(t, filepath.Join(writeTree(t, "", c.tree...), c.subdir)); got != c.want {
			t.Errorf("%s: the snapshot has %q, want %q", c.name, got, c.want)
		}
	}
}

func TestOpenRejectsInvalidText(t *testing.T) {
	isolateGitConfig(t)
	for _, c := range []struct{ file, content, want string }{
		{IgnoreFile, "a\ncaf\xe9\n", ":2: the file is not valid UTF-8"},
		{"sub/" + IgnoreFile, "a\x00\n\x00", ":1: the file contains a null byte"},
		{".gitignore", "\xff\xfea\x00\n\x00b", ":2: the file is UTF-16, and is truncated"},
		{"requirements.txt", "# caf\xe9\n-r more.txt\n", ":1: the file is not valid UTF-8"},
	} {
		dir := writeTree(t, "", c.file, c.content)
		_, err := Open(t.Context(), Request{Dir: dir, Detect: true, MaxBytes: DefaultMaxBytes})
		if want := filepath.FromSlash(c.file) + c.want; err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("Open() = %v, want an error with %q", err, want)
		}
	}
}

func TestSnapshotWarnsOfGitignoreInAnotherEncoding(t *testing.T) {
	isolateGitConfig(t)
	dir := realPath(writeTree(t, "", ".gitignore", "a\ncaf\xe9\n", "a", "", "b", ""))
	files, s := listFiles(t, dir)
	want := filepath.Join(dir, ".gitignore") + ":2: the file is not valid UTF-8"
	if notices := strings.Join(s.Notices(), "\n"); files != "b" || !strings.Contains(notices, want) {
		t.Errorf("the snapshot has %q and the notices %q, want b and %q", files, notices, want)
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

func TestSnapshotKeepsInnerLinksAndFollowsOthers(t *testing.T) {
	dir, outside := writeTree(t, "", "a", "1"), writeTree(t, "", "b", "22")
	for name, target := range map[string]string{"linked": outside, "inner": "a", "later": "missing", "broken": outside + "/missing"} {
		if err := os.Symlink(target, filepath.Join(dir, name)); err != nil {
			t.Fatal(err)
		}
	}
	const want = "a inner later linked/b"
	if files, s := listFiles(t, dir); files != want || s.Bytes != 3 || !slices.Equal(s.Unsupported, []string{"broken"}) {
		t.Errorf("the snapshot has %q with %d bytes and omits %v, want %q with 3 bytes and only the broken link omitted",
			files, s.Bytes, s.Unsupported, want)
	}
}

func TestSnapshotHasRequiredFilesThatGitIgnores(t *testing.T) {
	isolateGitConfig(t)
	dir := writeTree(t, "", ".gitignore", "*.lock\nlocal/\n.env\n", IgnoreFile, "excluded.lock\n",
		"uv.lock", "", "other.lock", "", "excluded.lock", "", "local/deps/a.txt", "", "local/deps/b.txt", "", ".env", "", "pyproject.toml", "")
	files, s := listFiles(t, dir, "uv.lock", "excluded.lock", "local/deps/a.txt", ".env", "pyproject.toml", "missing")
	if want := "local/deps/a.txt pyproject.toml uv.lock"; files != want {
		t.Errorf("the snapshot has %q, want %q", files, want)
	}
	want := []string{ignoredNotice("excluded.lock, other.lock, local/deps/b.txt"), credentialsNotice(".env", ".env"), "uploading files that git ignores, because the job needs them: local/deps/a.txt, uv.lock"}
	if got := s.Notices(); !slices.Equal(got, want) {
		t.Errorf("Notices() = %q, want %q", got, want)
	}
}

func TestOnlyALineThatNamesACredentialIncludesIt(t *testing.T) {
	isolateGitConfig(t)
	dir := writeTree(t, "", ".gitignore", "conf/\n", "conf/.aws/config", "", "conf/.aws/credentials", "", "conf/.env", "", "conf/a.yaml", "", "conf/gcp.json", "PRIVATE KEY-----")
	for _, lines := range []string{"!conf/", "!*", "!conf/**", "!conf\n!.aws/\n!*.json\n!.e*", "!conf/*\n!conf/.aws/*"} {
		checkSnapshot(t, writeTree(t, dir, IgnoreFile, lines), "conf/a.yaml", credentialsNotice("conf/.aws, conf/.env, conf/gcp.json", "conf/.aws/FILE"))
	}
	writeTree(t, dir, IgnoreFile, "!conf/.aws/config\n!.env\n!**/gcp.json\n!*")
	checkSnapshot(t, dir, "conf/.aws/config conf/.env conf/a.yaml conf/gcp.json", credentialsNotice("conf/.aws/credentials", "conf/.aws/credentials"))
}

func TestSnapshotOmitsOwnSecrets(t *testing.T) {
	isolateGitConfig(t)
	key, _ := routes.NewAccessKey(make([]byte, routes.KeyIDBytes+routes.KeySecretBytes))
	token := transport.Token{ClusterID: "c-1", ID: "t-1", Secret: make([]byte, 16)}.String()
	redirected := []byte{0xff, 0xfe}
	for _, unit := range utf16.Encode([]rune(key + "\r\n")) {
		redirected = append(redirected, byte(unit), byte(unit>>8))
	}
	dir := writeTree(t, "", "a[1].key", key+"\n", "ci.token", token, "key.out", string(redirected), "job.yaml", strings.Repeat("#\n", maxSmallFileBytes)+"key: "+key,
		"backup.key", "abcdefgh-234567ab-abcdefgh-abcdefgh\n", "login/client.json", "{}", "login/"+transport.KeyFile, "", "login/"+transport.CertificateFile, "",
		"README.md", "sk-llmos-000000000000-... and llmos1.CLUSTER.PIN.ID.SECRET", "api/client.json", "{}")
	checkSnapshot(t, dir, "README.md api/client.json", credentialsNotice("a[1].key, backup.key, ci.token, job.yaml, key.out and 1 more", `a\[1].key`))
}

func TestSnapshotReportsLFSPointers(t *testing.T) {
	isolateGitConfig(t)
	dir := writeTree(t, "", "model.bin", lfsPointerPrefix+"\noid sha256:"+strings.Repeat("0", 64)+"\nsize 1\n")
	checkSnapshot(t, dir, "model.bin", "uploading Git LFS pointers instead of the files' content: model.bin; to get the content, run: git lfs pull")
}

func TestSnapshotOmitsLinksToExcludedTargets(t *testing.T) {
	isolateGitConfig(t)
	dir := writeTree(t, "", ".gitignore", "runs/\n", "runs/7/vocab.txt", "", "runs/8/model", "", "src/a.py", "")
	createSymlinks(t, dir, "best", "runs/7", "alias", "best", "model", "runs/8/model", "lib", "src", "main.py", "src/a.py")
	checkSnapshot(t, dir, "lib main.py src/a.py", ignoredNotice("runs/"),
		"not uploading links whose targets are excluded: alias, best, model; to upload alias, add the line !/runs/7 to .llmosignore")
	writeTree(t, dir, IgnoreFile, "!/runs/7\n")
	checkSnapshot(t, dir, "alias best lib main.py runs/7/vocab.txt src/a.py", ignoredNotice("runs/8/"),
		"not uploading links whose targets are excluded: model; to upload model, add the line !/model to .llmosignore")
	writeTree(t, dir, IgnoreFile, "!/runs/7\n!/model\n")
	checkSnapshot(t, dir, "alias best lib main.py model runs/7/vocab.txt src/a.py", ignoredNotice("runs/8/"))
}

func TestSnapshotOmitsLinkThatResolvesThroughAnExcludedLink(t *testing.T) {
	isolateGitConfig(t)
	dir := writeTree(t, "", ".gitignore", "latest\n", "v1/a", "")
	createSymlinks(t, dir, "latest", "v1", "best", "latest")
	checkSnapshot(t, dir, "v1/a", ignoredNotice("latest/"),
		"not uploading links whose targets are excluded: best; to upload best, add the line !/latest to .llmosignore")
}

func TestLinksDoNotExposeCredentialsOrGitData(t *testing.T) {
	requireGit(t)
	dir, outside := writeAndCommitFiles(t, "", ".git/annex/objects/a", "content", "main.py", ""), writeTree(t, "", ".aws/credentials", "", ".netrc", "")
	createSymlinks(t, dir, "aws", filepath.Join(outside, ".aws/credentials"), "settings", filepath.Join(outside, ".netrc"), "config", ".git/config", "annexed", ".git/annex/objects/a")
	checkSnapshot(t, dir, "annexed main.py", credentialsNotice("aws, settings", "aws"))
}

func TestSnapshotFollowsLinksOutOfTheDirectory(t *testing.T) {
	requireGit(t)
	repository := writeTree(t, "", ".gitignore", "*.log\ndata/\ntracked/\n/shared/private\n/runs\n", "app/main.py", "", "shared/a.py", "")
	dir, outside := filepath.Join(repository, "app"), writeTree(t, "", "b.py", "", "b.log", "")
	createSymlinks(t, dir, "tracked", outside, "shared", "../shared", "results", "../runs")
	writeAndCommitFiles(t, repository)
	writeTree(t, repository, "shared/private", "", "runs/a", "")
	createSymlinks(t, dir, "data", outside, "untracked", outside)
	checkSnapshot(t, dir, "main.py shared/a.py tracked/b.py untracked/b.py",
		ignoredNotice("data/, shared/private, tracked/b.log, untracked/b.log"),
		"not uploading links whose targets are excluded: results; to upload results, add the line !/results to .llmosignore")
	writeTree(t, dir, IgnoreFile, "!/results\n")
	checkSnapshot(t, dir, "main.py results/a shared/a.py tracked/b.py untracked/b.py", ignoredNotice("data/, shared/private, tracked/b.log, untracked/b.log"))
}

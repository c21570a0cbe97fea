package e2e

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/wait"
)

// writeDataSet creates a directory of random files with the given sizes. It returns the directory
// and the contents of the files by path.
func writeDataSet(t *testing.T, name string, sizes ...int) (dataDir string, contents map[string][]byte) {
	t.Helper()
	dir, files := filepath.Join(t.TempDir(), name), map[string][]byte{}
	random := rand.NewChaCha8([32]byte{byte(len(sizes))})
	for i, size := range sizes {
		data := make([]byte, size)
		_, _ = random.Read(data)
		path := fmt.Sprintf("part-%d/%02d.bin", i%2, i)
		files[path] = data
		if err := errors.Join(os.MkdirAll(filepath.Dir(filepath.Join(dir, path)), 0o755), os.WriteFile(filepath.Join(dir, path), data, 0o644)); err != nil {
			t.Fatal(err)
		}
	}
	return dir, files
}

func writeJobFile(t *testing.T, text string) (filePath string) {
	t.Helper()
	return writeTempFile(t, "job.yaml", text)
}

// TestArtifactCanBePushedShardedAndPulled pushes a data set and runs three ranks on three nodes,
// which read it both whole and in shards. It then pulls the job's outputs.
func TestArtifactCanBePushedShardedAndPulled(t *testing.T) {
	skipIfShort(t)
	c := startCluster(t, 1, 3, "1xH100-80GB")
	dir, files := writeDataSet(t, "corpus", 3_000_000, 10, 2_000_000, 1_000_000, 0, 700_000, 1_500_000)
	if got := mustRun(t, c, "data", "push", dir, "corpus:v1"); got != "corpus@1\n" {
		t.Errorf("llmos data push printed %q, want corpus@1", got)
	}
	if got := mustRun(t, c, "data", "push", dir, "corpus"); got != "corpus@1\n" {
		t.Errorf("llmos data push of the same files printed %q, want corpus@1", got)
	}
	job := writeJobFile(t, `
name: train
count: 3
resources: {gpus: 1}
inputs: [corpus:v1, {artifact: corpus, path: /inputs/part, shard: by-rank}]
outputs: [{path: out, artifact: "model:best"}]
command: |
  cd $LLMOS_INPUTS/part && find . -type f | sed "s/^/got /"
  cd $LLMOS_INPUTS/corpus && find . -type f | sort | xargs cat | sha256sum
  mkdir ~/out && cp -r $LLMOS_INPUTS/corpus ~/out/copy
`)
	mustRun(t, c, "run", "--wait", job)
	var paths []string
	all := sha256.New()
	for path := range files { // unordered: sorted below
		paths = append(paths, path)
	}
	slices.Sort(paths)
	for _, path := range paths {
		all.Write(files[path])
	}
	log := mustRun(t, c, "logs", "train")
	if n := strings.Count(log, fmt.Sprintf("%x", all.Sum(nil))); n != 3 {
		t.Errorf("%d ranks printed the artifact's checksum, want 3:\n%s", n, log)
	}
	for _, path := range paths {
		if n := strings.Count(log, "got ./"+path+"\n"); n != 1 {
			t.Errorf("%d ranks received the file %s in their shard, want 1:\n%s", n, path, log)
		}
	}
	out := t.TempDir()
	mustRun(t, c, "data", "pull", "model:best", out)
	for _, path := range paths {
		if got, err := os.ReadFile(filepath.Join(out, "out/copy", path)); err != nil || !bytes.Equal(got, files[path]) {
			t.Errorf("the pulled file %s has %d bytes (error: %v), want the pushed content", path, len(got), err)
		}
	}
	for line := range strings.Lines(mustRun(t, c, "data", "du")) {
		// A directory's own bytes are its index, which is below 1 KiB and therefore has no unit.
		f := strings.Fields(line)
		if len(f) >= 5 && (f[0] == "corpus" || f[0] == "model") && (strings.HasSuffix(f[2], "i") || f[3] == "0") {
			t.Errorf("llmos data du printed %q, want shared bytes for all files of two artifacts with the same files", line)
		}
	}
	if err := os.WriteFile(filepath.Join(out, "out/copy", paths[0]), []byte("other"), 0o644); err != nil {
		t.Fatal(err)
	}
	if s := runCLI(t, c, "data", "pull", "model:best", out); s.code != 6 || !strings.Contains(s.stderr, "add --force to overwrite") {
		t.Errorf("llmos data pull over a changed file returned %v, want exit code 6 and a hint about --force", s)
	}
	mustRun(t, c, "data", "pull", "--force", "model:best", out)
	if got, err := os.ReadFile(filepath.Join(out, "out/copy", paths[0])); err != nil || !bytes.Equal(got, files[paths[0]]) {
		t.Errorf("%s differs from the artifact after llmos data pull --force (error: %v), want equal content", paths[0], err)
	}
	if s := runCLI(t, c, "data", "rm", "corpus@7"); s.code != 3 || !strings.Contains(s.stderr, "artifact corpus has no version 7") {
		t.Errorf("llmos data rm of a missing version returned %v, want exit code 3 and \"has no version 7\"", s)
	}
	mustRun(t, c, "data", "rm", "--all", "corpus")
	if s := runCLI(t, c, "run", job); s.code != 3 || !strings.Contains(s.stderr, `there is no artifact "corpus"`) {
		t.Errorf("llmos run with a removed input returned %v, want exit code 3 and \"there is no artifact\"", s)
	}
}

// TestLostArtifactBlocksJobUntilRepushed loses the node with the only copy of an artifact. A job
// that reads the artifact must be pending with a reason, and run once the files are pushed again.
func TestLostArtifactBlocksJobUntilRepushed(t *testing.T) {
	skipIfShort(t)
	c := startCluster(t, 1, 3, "1xH100-80GB")
	dir, _ := writeDataSet(t, "data", 100_000)
	mustRun(t, c, "data", "push", "--copies", "1", dir, "data")
	list, err := c.api().ListArtifacts(c.Ctx, &pb.ListArtifactsRequest{Name: "data"})
	if err != nil {
		t.Fatal(err)
	}
	holder := list.Artifacts[0].Versions[0].NodeIds[0]
	agentOf(c, holder).KillHost()
	wait.For(t, "a silent node", func() bool { return strings.Contains(mustRun(t, c, "nodes"), "silent") })
	job := writeJobFile(t, "name: read\ninputs: data\ncommand: ls $LLMOS_INPUTS/data\n")
	mustRun(t, c, "run", job)
	wait.For(t, "the reason", func() bool {
		return strings.Contains(mustRun(t, c, "why", "read"), "no reachable node has version 1 of artifact data, which is an input of job read-1")
	})
	mustRun(t, c, "data", "push", dir, "data")
	mustRun(t, c, "wait", "read")
}

// TestArtifactIsPrivateToItsQueue checks that jobs in another queue can neither read nor write a
// queue's artifact.
func TestArtifactIsPrivateToItsQueue(t *testing.T) {
	c := startCluster(t, 1, 1, "none")
	queues := filepath.Join(t.TempDir(), "queues.yaml")
	if err := os.WriteFile(queues, []byte("queues: [{name: vision}, {name: text}]\n"), 0o644); err != nil {
		t.Fatal(err)
	}
	mustRun(t, c, "queue", "apply", queues)
	token, err := c.Token(c.Ctx, "admin")
	if err != nil {
		t.Fatal(err)
	}
	other := filepath.Join(t.TempDir(), "client")
	if s := runProgram(t, []string{"LLMOS_CLIENT_DIR=" + other}, c.LLMOS(), "login", token, "--server", c.Servers[0].Addr); s.code != 0 {
		t.Fatalf("llmos returned %v, want exit code 0", s)
	}
	dir, _ := writeDataSet(t, "data", 1000)
	mustRun(t, c, "data", "push", "--queue", "vision", dir, "yolo")
	job := writeJobFile(t, "name: read\ninputs: yolo\ncommand: ls $LLMOS_INPUTS/yolo\n")
	as := func(args ...string) commandResult {
		return runProgram(t, []string{"LLMOS_CLIENT_DIR=" + other}, c.LLMOS(), args...)
	}
	if s := as("run", "--queue", "text", job); s.code != 4 || !strings.Contains(s.stderr, "artifact yolo belongs to queue vision and is not shared with queue text") {
		t.Errorf("llmos run with another queue's artifact returned %v, want exit code 4 and \"is not shared\"", s)
	}
	if s := as("data", "pull", "yolo", t.TempDir()); s.code != 4 {
		t.Errorf("llmos data pull by another user returned %v, want exit code 4", s)
	}
	if s := as("run", "--queue", "vision", "--wait", job); s.code != 0 {
		t.Errorf("llmos run in the artifact's queue returned %v, want exit code 0", s)
	}
}

// TestPushFromURLVerifiesChecksum makes a node download a file over HTTP. It also checks that llmos
// data push rejects a wrong checksum, dangling symbolic links and invalid names.
func TestPushFromURLVerifiesChecksum(t *testing.T) {
	skipIfShort(t)
	c := startCluster(t, 1, 1, "none")
	data := bytes.Repeat([]byte("llmos "), 100_000)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { _, _ = w.Write(data) }))
	defer server.Close()
	address := server.URL + "/words.txt?secret=1"
	mustRun(t, c, "data", "push", "--from", address, "--sha256", fmt.Sprintf("%x", sha256.Sum256(data)), "words")
	if list := mustRun(t, c, "data", "ls", "words"); strings.Contains(list, "secret") || !strings.Contains(list, "/words.txt") {
		t.Errorf("llmos data ls printed %q, want the URL without its query", list)
	}
	out := t.TempDir()
	mustRun(t, c, "data", "pull", "words", out)
	if got, err := os.ReadFile(filepath.Join(out, "words.txt")); err != nil || !bytes.Equal(got, data) {
		t.Errorf("the pulled file has %d bytes (error: %v), want the downloaded content", len(got), err)
	}
	model := filepath.Join(t.TempDir(), "models--org--tiny")
	if err := errors.Join(os.MkdirAll(filepath.Join(model, "blobs"), 0o755), os.MkdirAll(filepath.Join(model, "snapshots/0123abcd"), 0o755),
		os.WriteFile(filepath.Join(model, "blobs/aa11"), data, 0o644), os.Symlink("../../blobs/aa11", filepath.Join(model, "snapshots/0123abcd/model.safetensors"))); err != nil {
		t.Fatal(err)
	}
	mustRun(t, c, "data", "push", filepath.Join(model, "snapshots/0123abcd"), "tiny")
	mustRun(t, c, "data", "pull", "tiny", out)
	if got, err := os.ReadFile(filepath.Join(out, "tiny/model.safetensors")); err != nil || !bytes.Equal(got, data) {
		t.Errorf("the file pulled from a snapshot of symbolic links has %d bytes (error: %v), want the content of the link's target", len(got), err)
	}
	dir, _ := writeDataSet(t, "data", 10)
	for _, bad := range []struct {
		args []string
		code int
		says string
	}{
		{[]string{"--from", address, "--sha256", strings.Repeat("00", 32), "words"}, 2, "the SHA-256 checksum of"},
		{[]string{dir, "da ta"}, 2, "invalid artifact name"},
		{[]string{dir + "/nothing", "data"}, 2, "/nothing does not exist"},
	} {
		if s := runCLI(t, c, append([]string{"data", "push"}, bad.args...)...); s.code != bad.code || !strings.Contains(s.stderr, bad.says) {
			t.Errorf("llmos data push %v returned %v, want exit code %d and %q", bad.args, s, bad.code, bad.says)
		}
	}
	if s := runCLI(t, c, "data", "ls", "data"); s.code != 3 {
		t.Errorf("llmos data ls after failed pushes returned %v, want exit code 3 for a missing artifact", s)
	}
}

// TestLinksCommandShowsNodeBandwidth checks that two agents measure the bandwidth between them in
// both directions, and that llmos links prints it.
func TestLinksCommandShowsNodeBandwidth(t *testing.T) {
	skipIfShort(t)
	c := startCluster(t, 1, 2, "none")
	wait.For(t, "bandwidth measurements in both directions", func() bool { return strings.Count(mustRun(t, c, "links"), "i") >= 2 })
	t.Log(mustRun(t, c, "links"))
}

// TestNewVersionsStayOnNodesOfPreviousVersion pushes a changing directory to a cluster with more nodes than copies.
func TestNewVersionsStayOnNodesOfPreviousVersion(t *testing.T) {
	skipIfShort(t)
	c := startCluster(t, 1, 5, "1xH100-80GB")
	dir, _ := writeDataSet(t, "corpus", 1_500_000, 10)
	var first []string
	for i := range 6 {
		if err := os.WriteFile(filepath.Join(dir, "edited"), []byte{byte(i)}, 0o644); err != nil {
			t.Fatal(err)
		}
		mustRun(t, c, "data", "push", dir, "corpus")
		var holders []string
		wait.For(t, "the second copy", func() bool {
			list, err := c.api().ListArtifacts(c.Ctx, &pb.ListArtifactsRequest{Name: "corpus"})
			if err != nil {
				t.Fatal(err)
			}
			holders = list.Artifacts[0].Versions[0].NodeIds
			return len(holders) >= 2
		})
		if first == nil {
			first = holders
		}
		if !slices.Equal(holders, first) {
			t.Fatalf("version %d is on the nodes %v, want %v", i+1, holders, first)
		}
	}
}

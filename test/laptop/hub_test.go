package laptop

import (
	"fmt"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	pb "llmos/proto/llmos/v1"
	"llmos/test/fakes3"
	"llmos/test/rig"
	"llmos/test/rig/mockhub"
)

const hubToken = "hf_correcthorsebattery"

var modelFiles = []string{"config.json", "{}", "model.safetensors", "first weights\n", "pytorch_model.bin", "duplicate", "onnx/model.onnx", "duplicate", "tokenizer/vocab #1.txt", "a b"}

// oneDownloadEach is the result of Hub.Downloads after one import of modelFiles.
var oneDownloadEach = map[string]int{"config.json": 1, "model.safetensors": 1, "tokenizer/vocab #1.txt": 1}

// startWithHub starts a cluster whose agents are configured with a hub that has the model
// acme/tiny.
func startWithHub(t *testing.T, agents int) (l *laptop, hub *mockhub.Hub, commit string) {
	t.Helper()
	hub = mockhub.Start()
	t.Cleanup(hub.Close)
	t.Setenv("HF_ENDPOINT", hub.URL)
	l = start(t, agents)
	l.env = append(l.env, "HF_ENDPOINT=")
	return l, hub, addRepo(t, hub, mockhub.Repo{ID: "acme/tiny"}, modelFiles...)
}

// addRepo adds a commit with files from pairs of a name and a content.
func addRepo(t *testing.T, hub *mockhub.Hub, repo mockhub.Repo, pairs ...string) (commit string) {
	t.Helper()
	repo.Dir = t.TempDir()
	writeFiles(t, repo.Dir, pairs...)
	commit, err := hub.Add(repo)
	if err != nil {
		t.Fatal(err)
	}
	return commit
}

func expectDownloads(t *testing.T, hub *mockhub.Hub, want map[string]int) {
	t.Helper()
	if got := hub.Downloads(); !maps.Equal(got, want) {
		t.Errorf("downloads = %v, want %v", got, want)
	}
}

// as returns the laptop of a new member of queue.
func (l *laptop) as(user, queue string) *laptop {
	l.T.Helper()
	token := l.llmos("token", "create", "--quiet", "--for", user, "--role", "member", "--queue", queue).expect(0).stdout
	other := *l
	other.env = append(slices.Clone(l.env), "LLMOS_CLIENT_DIR="+filepath.Join(l.T.TempDir(), user))
	other.llmos("login", strings.TrimSpace(token), "--server", l.Servers[0].Addr).expect(0)
	return &other
}

func TestHubModelIsDownloadedOnceForAllNodesAndUsers(t *testing.T) {
	agents := agentCount()
	l, hub, commit := startWithHub(t, agents)
	l.write("job.yaml", "inputs: [hf://acme/tiny]\ncommand: [cat, '${LLMOS_INPUTS}/tiny/model.safetensors']\n")
	l.llmos("plan", "job.yaml").expect(0, "would start now", "would download hf://acme/tiny@"+commit)
	expectDownloads(t, hub, nil)

	l.write("all.yaml", fmt.Sprintf("inputs: [hf://acme/tiny]\ncount: %d\nspread: node\ncommand: cat $LLMOS_INPUTS/tiny/model.safetensors; echo $LLMOS_INPUTS\n", agents))
	results := make([]result, 3)
	var submissions sync.WaitGroup
	for i := range results {
		submissions.Go(func() { results[i] = l.llmos("run", "--follow", "all.yaml") })
	}
	submissions.Wait()
	for _, r := range results {
		for _, agent := range l.Agents {
			r.expect(0, "first weights", agent.DataDir+"/")
		}
	}
	l.as("ann", "default").llmos("run", "--follow", "--input", "model=hf://acme/tiny@"+commit, "--", "sh", "-c", `cd "$LLMOS_INPUTS"; find model`).
		expect(0, "model/tokenizer/vocab #1.txt", "!downloading", "!model/onnx", "!model/pytorch_model.bin")
	l.llmos("plan", "job.yaml").expect(0, "would download nothing")
	expectDownloads(t, hub, oneDownloadEach)

	t.Run("a new commit is a new version", func(*testing.T) {
		l.llmos("run", "--follow", "--name", "old", "job.yaml").expect(0, "first weights")
		addRepo(t, hub, mockhub.Repo{ID: "acme/tiny"}, "model.safetensors", "second weights\n")
		l.llmos("run", "--follow", "job.yaml").expect(0, "downloading", "second weights")
		l.llmos("run", "--follow", "--again", "old").expect(0, "first weights")
	})
	t.Run("a push cannot imitate an import", func(t *testing.T) {
		c, err := l.Client()
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		list, err := c.ListArtifacts(l.Ctx, &pb.ListArtifactsRequest{Name: "default/hf/acme/tiny"})
		if err != nil {
			t.Fatal(err)
		}
		versions := list.Artifacts[0].Versions
		newest, oldest := versions[0], versions[len(versions)-1]
		_, err = c.PublishArtifact(l.Ctx, &pb.PublishArtifactRequest{Name: newest.Artifact, Queue: "default", KeepMs: newest.KeepMs,
			NodeId: newest.NodeIds[0], ManifestSha256: newest.ManifestSha256, Source: oldest.Source})
		if !strings.Contains(fmt.Sprint(err), "the node did not import this content from the given source") {
			t.Errorf("publishing other content with the source %q: %v", oldest.Source, err)
		}
	})
}

func TestHubPathsSelectFiles(t *testing.T) {
	l, hub, commit := startWithHub(t, 1)
	rows := []string{"README.md", "", "en/a.parquet", "a", "en/old/b.parquet", "b", "english.txt", "c"}
	addRepo(t, hub, mockhub.Repo{ID: "datasets/acme/rows"}, rows...)
	addRepo(t, hub, mockhub.Repo{ID: "datasets/acme/rows", Branch: "refs/convert/parquet"}, "default/0.parquet", "d", "other/0.parquet", "e")
	addRepo(t, hub, mockhub.Repo{ID: "datasets/acme/rows", Branch: "fix/typo"}, "fixed.txt", "f", "other.txt", "g")
	args, want := []string{"run", "--follow"}, []string{}
	for i, c := range [][2]string{
		{"acme/tiny", "config.json model.safetensors tokenizer/vocab #1.txt"},
		{"acme/tiny/**", "config.json model.safetensors onnx/model.onnx pytorch_model.bin tokenizer/vocab #1.txt"},
		{"models/acme/tiny/tokenizer/vocab #1.txt", "tokenizer/vocab #1.txt"},
		{"datasets/acme/rows/en", "en/a.parquet en/old/b.parquet"},
		{"datasets/acme/rows@main/README.md", "README.md"},
		{"datasets/acme/rows/en/*.parquet", "en/a.parquet"},
		{"datasets/acme/rows/**/[!a].parque?", "en/old/b.parquet"},
		{"datasets/acme/rows@refs/convert/parquet/default", "default/0.parquet"},
		{"datasets/acme/rows@fix/typo", "fixed.txt other.txt"},
		{"datasets/acme/rows@fix%2Ftypo/fixed.txt", "fixed.txt"},
	} {
		args = append(args, fmt.Sprintf("--input=%d=hf://%s", i, c[0]))
		want = append(want, fmt.Sprintf("%d: %s.\n", i, c[1]))
	}
	const notice = "omitted 2 files with duplicate weights (18): onnx/model.onnx, pytorch_model.bin; to get all files, use 'hf://acme/tiny/**'"
	const list = `cd "$LLMOS_INPUTS"; for d in *; do echo $d: $(cd $d; find -L . -type f | cut -c3- | LC_ALL=C sort).; done`
	l.llmos(append(args, "--", "sh", "-c", list)...).expect(0, append(want, notice)...)
	l.llmos("plan", "--input", "hf://acme/tiny", "--", "true").expect(0, notice)
	l.llmos("data", "push", "--from", "hf://acme/tiny", "tiny").expect(0, notice)
	l.llmos("data", "push", "--from", "hf://acme/tiny/**", "tiny").expect(0, "!omitted")
	// An earlier release stores a model under a source that ends with the hub's address.
	l.llmos("data", "ls", "default/hf/acme/tiny", "-o", "json").expect(0, "import hf://acme/tiny@"+commit+" from "+hub.URL+" with listing ")

	for _, path := range []string{"/e", "/en/*.csv", "@main/missing/a", "/README.md/"} {
		l.llmos("run", "--input", "hf://datasets/acme/rows"+path, "--", "true").expect(3, "no file matches the path", "check the path at "+hub.URL+"/datasets/acme/rows/tree/main")
	}
	l.llmos("run", "--input", "hf://datasets/acme/rows/en**", "--", "true").expect(2, "** must be a whole element of the path")
}

func TestImportMovesToAnotherNodeIfItsNodeFails(t *testing.T) {
	l, hub, _ := startWithHub(t, 2)
	started := make(chan struct{})
	var blocked atomic.Bool
	hub.Intercept(func(_ http.ResponseWriter, r *http.Request) bool {
		if !strings.HasSuffix(r.URL.Path, ".safetensors") || blocked.Swap(true) {
			return false
		}
		close(started)
		<-r.Context().Done()
		return true
	})
	l.write("job.yaml", "inputs: {artifact: hf://acme/tiny, path: model}\nlost_after: 1s\ncommand: cat $LLMOS_INPUTS/model/model.safetensors\n")
	done := make(chan result, 1)
	go func() { done <- l.llmos("run", "--follow", "job.yaml") }()
	select {
	case <-started:
	case r := <-done:
		t.Fatalf("the command ended before the download: %s", r.stderr)
	}
	// Choose the node before the kill, because the download then moves to the other node.
	downloading := slices.IndexFunc(l.Agents, func(agent *rig.Process) bool {
		return l.run("", "find", agent.DataDir, "-name", ".download-*").stdout != ""
	})
	if downloading < 0 {
		t.Fatal("no node has a download directory")
	}
	l.Agents[downloading].KillHost()
	(<-done).expect(0, "the import failed on node", "first weights")
}

func TestHubErrorsSubmitNoJob(t *testing.T) {
	l, hub, _ := startWithHub(t, 1)
	addRepo(t, hub, mockhub.Repo{ID: "acme/gated", Token: hubToken}, modelFiles...)
	l.run("hf_other", l.LLMOS(), "secret", "set", "default/wrong").expect(0)
	run := func(l *laptop, flags ...string) result {
		return l.llmos(slices.Concat([]string{"run", "--follow", "--name", "reader"}, flags, []string{"--", "sh", "-c", "cat $LLMOS_INPUTS/*/model.safetensors"})...)
	}
	run(l, "--input", "hf://acme/gated").expect(4, "cannot import hf://acme/gated: the repository is gated", "request access at "+hub.URL+"/acme/gated", "--secret HF_TOKEN=hf-token")
	run(l, "--input", "hf://acme/gated", "--secret", "HF_TOKEN=wrong").expect(4, "the token does not grant access")
	run(l, "--input", "hf://acme/gated", "--secret", "HF_TOKEN=missing").expect(3, "have no secret missing")
	run(l, "--input", "hf://acme/missing").expect(3, "cannot import hf://acme/missing: the repository does not exist or is private")
	run(l, "--input", "hf://acme/tiny@v9").expect(3, "the repository has no revision v9")
	run(l, "--input", "hf://tiny").expect(2, "use hf://ORG/NAME")
	other := mockhub.Start()
	defer other.Close()
	run(l.as("ann", "default"), "--input", "hf://acme/tiny", "-e", "HF_ENDPOINT="+other.URL).expect(4, "is an address of the node itself")
	l.llmos("ps", "-a").expect(0, "!reader")

	l.run(hubToken+"\n", l.LLMOS(), "secret", "set", "default/hf-token").expect(0)
	run(l, "--input", "hf://acme/gated", "--secret", "HF_TOKEN=hf-token").expect(0, "first weights")
	l.llmos("data", "push", "--from", "hf://acme/gated", "--secret", "hf-token", "gated").expect(0, "gated@1")
	l.llmos("data", "pull", "gated").expect(0)
	if weights, _ := os.ReadFile(filepath.Join(l.dir, "gated/model.safetensors")); string(weights) != "first weights\n" {
		t.Errorf("the pulled weights are %q", weights)
	}

	t.Run("another team gets neither the secret nor the download", func(*testing.T) {
		l.write("queues.yaml", "queues:\n  - name: default\n  - name: vision\n")
		l.llmos("queue", "apply", "queues.yaml").expect(0)
		bob := l.as("bob", "vision")
		bob.llmos("data", "push", "--from", "hf://acme/gated", "--secret", "hf-token", "copy").expect(3, "have no secret hf-token")
		bob.llmos("data", "push", "--from", "hf://acme/gated", "--secret", "hf-token", "--as-queue", "default", "copy").expect(4)
		run(bob, "--queue", "vision", "--input", "hf://acme/gated").expect(4, "the repository is gated")
	})
	// The pattern matches the token, and the start of its Base64 encoding in an audit record.
	l.run("", "grep", "-rlE", "-D", "skip", hubToken+"|aGZfY29ycmVjdGhvcnNl", l.Dir).expect(1)
}

func TestS3InputIsImportedOnce(t *testing.T) {
	_, options, _ := strings.Cut(fakes3.NewBucketWithObjects(t, map[string]string{"data/rows/a.txt": "first row\n", "data/one.txt": "single object\n"}), "?")
	l := start(t, 1)
	args := []string{"run", "--follow", "--input", "s3://bucket/data/rows/?" + options, "--input", "file=s3://bucket/data/one.txt?" + options,
		"--", "cat", "${LLMOS_INPUTS}/rows/a.txt", "${LLMOS_INPUTS}/file/one.txt"}
	l.llmos(args...).expect(0, "downloading s3://bucket/data/rows/", "first row", "single object")
	l.llmos(args...).expect(0, "!downloading", "first row", "single object")
	l.llmos("run", "--input", "s3://bucket/missing?"+options, "--", "true").expect(2, "no objects were found")
}

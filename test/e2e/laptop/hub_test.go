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
	"llmos/test/harness/fakes3"
	"llmos/test/harness/rig"
	"llmos/test/harness/rig/mockhub"
)

const hubToken = "hf_correcthorsebattery"

var modelFiles = []string{"config.json", "{}", "model.safetensors", "first weights\n", "pytorch_model.bin", "duplicate", "onnx/model.onnx", "duplicate", "tokenizer/vocab #1.txt", "a b"}

// oneDownloadEach is the result of Hub.Downloads after one import of modelFiles.
var oneDownloadEach = map[string]int{"config.json": 1, "model.safetensors": 1, "tokenizer/vocab #1.txt": 1}

// startLaptopWithHub starts a cluster whose agents are configured with a hub that has the model
// acme/tiny.
func startLaptopWithHub(t *testing.T, agents int) (l *laptop, hub *mockhub.Hub, commit string) {
	t.Helper()
	hub = mockhub.Start()
	t.Cleanup(hub.Close)
	t.Setenv("HF_ENDPOINT", hub.URL)
	l = startLaptop(t, agents)
	l.env = append(l.env, "HF_ENDPOINT=")
	return l, hub, addHubRepo(t, hub, mockhub.Repo{ID: "acme/tiny"}, modelFiles...)
}

// addHubRepo adds a commit with files from pairs of a name and a content.
func addHubRepo(t *testing.T, hub *mockhub.Hub, repo mockhub.Repo, pairs ...string) (commit string) {
	t.Helper()
	repo.Dir = t.TempDir()
	writeFiles(t, repo.Dir, pairs...)
	commit, err := hub.Add(repo)
	if err != nil {
		t.Fatal(err)
	}
	return commit
}

func checkDownloadCounts(t *testing.T, hub *mockhub.Hub, want map[string]int) {
	t.Helper()
	if got := hub.Downloads(); !maps.Equal(got, want) {
		t.Errorf("hub.Downloads() = %v, want %v", got, want)
	}
}

// loginAs returns the laptop of a new member of queue.
func (l *laptop) loginAs(user, queue string) *laptop {
	l.T.Helper()
	token := l.runCLI("token", "create", "--quiet", "--for", user, "--role", "member", "--queue", queue).checkOutput(0).stdout
	other := *l
	other.env = append(slices.Clone(l.env), "LLMOS_CLIENT_DIR="+filepath.Join(l.T.TempDir(), user))
	other.runCLI("login", strings.TrimSpace(token), "--server", l.Servers[0].Addr).checkOutput(0)
	return &other
}

func TestHubModelIsDownloadedOnceForAllNodesAndUsers(t *testing.T) {
	agents := agentCount()
	l, hub, commit := startLaptopWithHub(t, agents)
	l.writeProjectFiles("job.yaml", "inputs: [hf://acme/tiny]\ncommand: [cat, '${LLMOS_INPUTS}/tiny/model.safetensors']\n")
	l.runCLI("plan", "job.yaml").checkOutput(0, "would start now", "would download hf://acme/tiny@"+commit)
	checkDownloadCounts(t, hub, nil)

	const command = "command: cat $LLMOS_INPUTS/tiny/model.safetensors; realpath $LLMOS_TASK_DIR\n"
	l.writeProjectFiles("all.yaml", fmt.Sprintf("inputs: [hf://acme/tiny]\ncount: %d\nspread: node\n", agents)+command)
	results := make([]commandResult, 3)
	var submissions sync.WaitGroup
	for i := range results {
		submissions.Go(func() { results[i] = l.runCLI("run", "--follow", "all.yaml") })
	}
	submissions.Wait()
	for _, r := range results {
		for _, agent := range l.Agents {
			r.checkOutput(0, "first weights", agent.DataDir+"/")
		}
	}
	l.loginAs("ann", "default").runCLI("run", "--follow", "--input", "model=hf://acme/tiny@"+commit, "--", "sh", "-c", `cd "$LLMOS_INPUTS"; find model`).
		checkOutput(0, "model/tokenizer/vocab #1.txt", "!downloading", "!model/onnx", "!model/pytorch_model.bin")
	l.runCLI("plan", "job.yaml").checkOutput(0, "would download nothing")
	checkDownloadCounts(t, hub, oneDownloadEach)

	t.Run("a new commit is a new version", func(*testing.T) {
		l.runCLI("run", "--follow", "--name", "old", "job.yaml").checkOutput(0, "first weights")
		addHubRepo(t, hub, mockhub.Repo{ID: "acme/tiny"}, "model.safetensors", "second weights\n")
		l.runCLI("run", "--follow", "job.yaml").checkOutput(0, "downloading", "second weights")
		l.runCLI("run", "--follow", "--again", "old").checkOutput(0, "first weights")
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
			t.Errorf("PublishArtifact() of other content with the source %q = %v, want an error that the node did not import it", oldest.Source, err)
		}
	})
}

func TestHubPathsSelectFiles(t *testing.T) {
	l, hub, commit := startLaptopWithHub(t, 1)
	rows := []string{"README.md", "", "en/a.parquet", "a", "en/old/b.parquet", "b", "english.txt", "c"}
	addHubRepo(t, hub, mockhub.Repo{ID: "datasets/acme/rows"}, rows...)
	addHubRepo(t, hub, mockhub.Repo{ID: "datasets/acme/rows", Branch: "refs/convert/parquet"}, "default/0.parquet", "d", "other/0.parquet", "e")
	addHubRepo(t, hub, mockhub.Repo{ID: "datasets/acme/rows", Branch: "fix/typo"}, "fixed.txt", "f", "other.txt", "g")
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
	l.runCLI(append(args, "--", "sh", "-c", list)...).checkOutput(0, append(want, notice)...)
	l.runCLI("plan", "--input", "hf://acme/tiny", "--", "true").checkOutput(0, notice)
	l.runCLI("data", "push", "--from", "hf://acme/tiny", "tiny").checkOutput(0, notice)
	l.runCLI("data", "push", "--from", "hf://acme/tiny/**", "tiny").checkOutput(0, "!omitted")
	// An earlier release stores a model under a source that ends with the hub's address.
	l.runCLI("data", "ls", "default/hf/acme/tiny", "-o", "json").checkOutput(0, "import hf://acme/tiny@"+commit+" from "+hub.URL+" with listing ")

	for _, path := range []string{"/e", "/en/*.csv", "@main/missing/a", "/README.md/"} {
		l.runCLI("run", "--input", "hf://datasets/acme/rows"+path, "--", "true").checkOutput(3, "no file matches the path", "check the path at "+hub.URL+"/datasets/acme/rows/tree/main")
	}
	l.runCLI("run", "--input", "hf://datasets/acme/rows/en**", "--", "true").checkOutput(2, "** must be a whole element of the path")
}

func TestImportMovesToAnotherNodeIfItsNodeFails(t *testing.T) {
	l, hub, _ := startLaptopWithHub(t, 2)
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
	l.writeProjectFiles("job.yaml", "inputs: {artifact: hf://acme/tiny, path: model}\nlost_after: 1s\ncommand: cat $LLMOS_INPUTS/model/model.safetensors\n")
	done := make(chan commandResult, 1)
	go func() { done <- l.runCLI("run", "--follow", "job.yaml") }()
	select {
	case <-started:
	case r := <-done:
		t.Fatalf("llmos run exited before the download started, want it to wait for the import: %s", r.stderr)
	}
	// Choose the node before the kill, because the download then moves to the other node.
	downloading := slices.IndexFunc(l.Agents, func(agent *rig.Process) bool {
		return l.runProgram("", "find", agent.DataDir, "-name", ".download-*").stdout != ""
	})
	if downloading < 0 {
		t.Fatal("no agent has a .download-* directory, want one on the downloading node")
	}
	l.Agents[downloading].KillHost()
	(<-done).checkOutput(0, "the import failed on node", "first weights")
}

func TestHubErrorsSubmitNoJob(t *testing.T) {
	l, hub, _ := startLaptopWithHub(t, 1)
	addHubRepo(t, hub, mockhub.Repo{ID: "acme/gated", Token: hubToken}, modelFiles...)
	l.runProgram("hf_other", l.LLMOS(), "secret", "set", "default/wrong").checkOutput(0)
	run := func(l *laptop, flags ...string) commandResult {
		return l.runCLI(slices.Concat([]string{"run", "--follow", "--name", "reader"}, flags, []string{"--", "sh", "-c", "cat $LLMOS_INPUTS/*/model.safetensors"})...)
	}
	run(l, "--input", "hf://acme/gated").checkOutput(4, "cannot import hf://acme/gated: the repository is gated", "request access at "+hub.URL+"/acme/gated", "--secret HF_TOKEN=hf-token")
	run(l, "--input", "hf://acme/gated", "--secret", "HF_TOKEN=wrong").checkOutput(4, "the token does not grant access")
	run(l, "--input", "hf://acme/gated", "--secret", "HF_TOKEN=missing").checkOutput(3, "have no secret missing")
	run(l, "--input", "hf://acme/missing").checkOutput(3, "cannot import hf://acme/missing: the repository does not exist or is private")
	run(l, "--input", "hf://acme/tiny@v9").checkOutput(3, "the repository has no revision v9")
	run(l, "--input", "hf://tiny").checkOutput(2, "use hf://ORG/NAME")
	other := mockhub.Start()
	defer other.Close()
	run(l.loginAs("ann", "default"), "--input", "hf://acme/tiny", "-e", "HF_ENDPOINT="+other.URL).checkOutput(4, "is an address of the node itself")
	l.runCLI("ps", "-a").checkOutput(0, "!reader")

	l.runProgram(hubToken+"\n", l.LLMOS(), "secret", "set", "default/hf-token").checkOutput(0)
	run(l, "--input", "hf://acme/gated", "--secret", "HF_TOKEN=hf-token").checkOutput(0, "first weights")
	l.runCLI("data", "push", "--from", "hf://acme/gated", "--secret", "hf-token", "gated").checkOutput(0, "gated@1")
	l.runCLI("data", "pull", "gated").checkOutput(0)
	if weights, _ := os.ReadFile(filepath.Join(l.dir, "gated/model.safetensors")); string(weights) != "first weights\n" {
		t.Errorf("llmos data pull wrote the weights %q, want %q", weights, "first weights\n")
	}

	t.Run("another team gets neither the secret nor the download", func(*testing.T) {
		l.writeProjectFiles("queues.yaml", "queues:\n  - name: default\n  - name: vision\n")
		l.runCLI("queue", "apply", "queues.yaml").checkOutput(0)
		bob := l.loginAs("bob", "vision")
		bob.runCLI("data", "push", "--from", "hf://acme/gated", "--secret", "hf-token", "copy").checkOutput(3, "have no secret hf-token")
		bob.runCLI("data", "push", "--from", "hf://acme/gated", "--secret", "hf-token", "--as-queue", "default", "copy").checkOutput(4)
		run(bob, "--queue", "vision", "--input", "hf://acme/gated").checkOutput(4, "the repository is gated")
	})
	// The pattern matches the token, and the start of its Base64 encoding in an audit record.
	l.runProgram("", "grep", "-rlE", "-D", "skip", hubToken+"|aGZfY29ycmVjdGhvcnNl", l.Dir).checkOutput(1)
}

func TestS3InputIsImportedOnce(t *testing.T) {
	_, options, _ := strings.Cut(fakes3.NewBucketWithObjects(t, map[string]string{"data/rows/a.txt": "first row\n", "data/one.txt": "single object\n"}), "?")
	l := startLaptop(t, 1)
	args := []string{"run", "--follow", "--input", "s3://bucket/data/rows/?" + options, "--input", "file=s3://bucket/data/one.txt?" + options,
		"--", "cat", "${LLMOS_INPUTS}/rows/a.txt", "${LLMOS_INPUTS}/file/one.txt"}
	l.runCLI(args...).checkOutput(0, "downloading s3://bucket/data/rows/", "first row", "single object")
	l.runCLI(args...).checkOutput(0, "!downloading", "first row", "single object")
	l.runCLI("run", "--input", "s3://bucket/missing?"+options, "--", "true").checkOutput(2, "no objects were found")
}

package e2e

import (
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/rig"
	"llmos/test/harness/wait"
)

// listFileTexts returns the files below dir as sorted PATH=TEXT words.
func listFileTexts(t *testing.T, dir string) string {
	t.Helper()
	var words []string
	err := filepath.WalkDir(dir, func(name string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() {
			return err
		}
		data, err := os.ReadFile(name)
		words = append(words, name[len(dir)+1:]+"="+strings.TrimSpace(string(data)))
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return strings.Join(words, " ")
}

// inputsRead returns the PATH=TEXT words that the tasks of a job have printed.
func inputsRead(t *testing.T, c *testCluster, job string) string {
	t.Helper()
	words := slices.DeleteFunc(strings.Fields(mustRun(t, c, "logs", job)), func(word string) bool { return !strings.Contains(word, "=") })
	slices.Sort(words)
	return strings.Join(words, " ")
}

func TestJobAndDownloadGetTheOutputOfEveryIndex(t *testing.T) {
	skipIfShort(t)
	c := startCluster(t, 1, 3, "1xH100-80GB")
	const prepare = `
name: prepare
array: 3
resources: {gpus: 1}
command: test "$LLMOS_ARRAY_INDEX" != "$BROKEN" && mkdir -p out/data && echo $LLMOS_ARRAY_INDEX$NEW > out/data/$LLMOS_ARRAY_INDEX && echo v$NEW > out/vocab
env: {BROKEN: "1"}
outputs: [{path: out, artifact: tokens}]
`
	const all = "data/0=0 data/1=1 data/2=2 vocab=v"
	train := func(fields string) string {
		return writeJobFile(t, "command: cd $LLMOS_INPUTS/tokens && for f in $(find * -type f); do echo $f=$(cat $f); done\n"+fields)
	}
	mustRun(t, c, "run", writeJobFile(t, prepare))
	runCLI(t, c, "run", "--wait", train("name: early\nafter: [prepare:any]\ninputs: [tokens]"))
	runCLI(t, c, "wait", "prepare")
	const missing = "lacks the output of index 1 of job array prepare-1"
	if r := runCLI(t, c, "run", train("inputs: [tokens]")); r.code == 0 || !strings.Contains(r.stderr, missing) {
		t.Errorf("a job with the incomplete input: %v, want an error with %q", r, missing)
	}
	if r := runCLI(t, c, "data", "pull", "tokens", t.TempDir()); r.code == 0 || !strings.Contains(r.stderr, missing) {
		t.Errorf("a download of the incomplete output: %v, want an error with %q", r, missing)
	}

	mustRun(t, c, "run", "--again", "prepare", "--env", "BROKEN=none")
	mustRun(t, c, "run", "--wait", train("name: whole\nafter: [prepare]\ninputs: [tokens]"))
	mustRun(t, c, "run", "--wait", train("name: sharded\ncount: 3\none_per_node: true\ninputs: [{artifact: tokens, shard: by-rank}]"))
	mustRun(t, c, "run", "--wait", train("name: apart\ninputs: [{artifact: tokens, layout: by-index}]"))
	mustRun(t, c, "run", "--wait", train("name: one\ninputs: [tokens@3]"))
	const byIndex = "0/data/0=0 0/vocab=v 1/data/1=1 1/vocab=v 2/data/2=2 2/vocab=v"
	for job, want := range map[string]string{"whole": all, "sharded": all, "apart": byIndex, "one": "data/1=1 vocab=v"} {
		if got := inputsRead(t, c, job); got != want {
			t.Errorf("job %s read %s, want %s", job, got, want)
		}
	}

	dir := t.TempDir()
	mustRun(t, c, "data", "pull", "tokens", dir)
	c.Must(os.WriteFile(filepath.Join(dir, "out", "data", "stale"), nil, 0o644))
	mustRun(t, c, "data", "pull", "--force", "--delete", "tokens", dir)
	mustRun(t, c, "data", "pull", "--by-index", "tokens", dir)
	want := "out/" + strings.ReplaceAll(all, " ", " out/") + " tokens/" + strings.ReplaceAll(byIndex, " ", " tokens/")
	if got := listFileTexts(t, dir); got != want {
		t.Errorf("the downloads have %s, want %s", got, want)
	}

	// A rerun of the reader gets the same files, although an index has a new output with a conflict.
	mustRun(t, c, "run", "--wait", "--again", "prepare-1_0", "--env", "NEW=new")
	mustRun(t, c, "run", "--wait", "--again", "whole")
	if got := inputsRead(t, c, "whole"); got != all {
		t.Errorf("the rerun read %s, want %s", got, all)
	}
	runCLI(t, c, "run", "--wait", train("name: later\ninputs: [tokens]"))
	const conflict = `several indices wrote 1 path with different content, such as "vocab"; to get a directory for each index, set layout`
	if r := runCLI(t, c, "why", "later"); !strings.Contains(r.stdout, conflict) || runCLI(t, c, "wait", "later").code == 0 {
		t.Errorf("llmos why: %v, want a failed job with %q", r, conflict)
	}
	c.Must(os.WriteFile(filepath.Join(dir, "out", "stale"), []byte("local"), 0o644))
	r := runCLI(t, c, "data", "pull", "--force", "--delete", "tokens", dir)
	if r.code != 6 || !strings.Contains(r.stderr, "add --by-index") {
		t.Errorf("llmos data pull: %v, want exit code 6 and a hint", r)
	}
	if got := listFileTexts(t, dir); !strings.Contains(got, "out/stale=local") {
		t.Errorf("the incomplete download has %s, want it to delete no local file", got)
	}
}

func TestShardedInputFindsConflictsInOutputsWithLinks(t *testing.T) {
	skipIfShort(t)
	c := startCluster(t, 1, 1, "")
	mustRun(t, c, "run", "--wait", writeJobFile(t, "name: prepare\narray: {count: 2}\noutputs: [{path: out, artifact: tokens}]\n"+
		"command: mkdir -p out/data && echo $LLMOS_ARRAY_INDEX > out/data/rows && ln -s data out/latest"))
	const train = "name: %s\ncount: 2\nretries: 0\ninputs: [{artifact: tokens, shard: by-rank%s}]\ncommand: exit 0"
	const want = `such as "data/rows"; to get a directory for each index, set layout: by-index`
	if r := runCLI(t, c, "run", "--wait", writeJobFile(t, fmt.Sprintf(train, "merged", ""))); r.code == 0 {
		t.Errorf("llmos run: %v, want a failed job", r)
	}
	if r := runCLI(t, c, "why", "merged"); !strings.Contains(r.stdout, want) {
		t.Errorf("llmos why: %v, want %q", r, want)
	}
	mustRun(t, c, "run", "--wait", writeJobFile(t, fmt.Sprintf(train, "apart", ", layout: by-index")))
}

// TestLongListOfIndicesReachesEachTask uses more indices than an assignment can list.
func TestLongListOfIndicesReachesEachTask(t *testing.T) {
	skipIfShort(t)
	count := 70
	if text := os.Getenv("LLMOS_TEST_INDICES"); text != "" {
		if _, err := fmt.Sscan(text, &count); err != nil {
			t.Fatal(err)
		}
	}
	c := startClusterWith(t, rig.Config{Servers: 1, Agents: 3}, time.Minute+time.Duration(count)*time.Second)
	const prepare = "name: prepare\narray: {count: %d, parallel: 24}\nresources: {cpu: 10m}\n" +
		"command: mkdir out && echo $LLMOS_ARRAY_INDEX > out/$LLMOS_ARRAY_INDEX\noutputs: [{path: out, artifact: tokens}]"
	const train = "name: train\ncount: 3\none_per_node: true\nafter: [prepare]\ninputs: [{artifact: tokens, shard: by-rank}]\n" +
		"command: cd $LLMOS_INPUTS/tokens && grep -H . * | tr ':' '='"
	c.MustRun("run", writeJobFile(t, fmt.Sprintf(prepare, count)))
	c.MustRun("run", "--wait", writeJobFile(t, train))
	var words []string
	for index := range count {
		words = append(words, fmt.Sprintf("%d=%d", index, index))
	}
	slices.Sort(words)
	if got := inputsRead(t, c, "train"); got != strings.Join(words, " ") {
		t.Errorf("the ranks read %d files, want each of the %d files once", len(strings.Fields(got)), count)
	}
	dir := t.TempDir()
	c.MustRun("data", "pull", "tokens", dir)
	if got := strings.Fields(listFileTexts(t, filepath.Join(dir, "out"))); !slices.Equal(slices.Sorted(slices.Values(got)), words) {
		t.Errorf("the download has %d files, want %d", len(got), count)
	}
}

func TestRerunOfListedIndicesCompletesTheWholeArray(t *testing.T) {
	skipIfShort(t)
	c := startCluster(t, 1, 1, "")
	// The script skips the file that it has written before it failed.
	const script = `mkdir -p out; i=$LLMOS_ARRAY_INDEX; test -e out/a$i || echo a > out/a$i; test -z "$FAIL" && echo $LLMOS_ARRAY_COUNT > out/b$i`
	prepare := fmt.Sprintf("name: prepare\narray: {count: 3, parallel: 1}\nworkdir: %s\ncode: shared\nenv: {FAIL: yes}\ncommand: '%s'\n"+
		"outputs: [{path: out, artifact: tokens}]", t.TempDir(), script)
	runCLI(t, c, "run", "--wait", writeJobFile(t, prepare))
	mustRun(t, c, "run", "--wait", "--again", "prepare", "--array", "0-1%1", "--env", "FAIL=")

	dir := t.TempDir()
	c.Must(os.Mkdir(filepath.Join(dir, "out"), 0o755))
	c.Must(os.WriteFile(filepath.Join(dir, "out", "b2"), []byte("local"), 0o644))
	if r := runCLI(t, c, "data", "pull", "--force", "--delete", "tokens", dir); r.code != 5 || !strings.Contains(r.stderr, "index 2") {
		t.Errorf("a download without index 2: %v, want exit code 5 and that index", r)
	}
	if got, want := listFileTexts(t, dir), "out/a0=a out/a1=a out/b0=3 out/b1=3 out/b2=local"; got != want {
		t.Errorf("the incomplete download has %s, want %s", got, want)
	}

	mustRun(t, c, "run", "--wait", "--again", "prepare-2", "--array", "2-2")
	mustRun(t, c, "data", "pull", "--force", "tokens", dir)
	if got, want := listFileTexts(t, dir), "out/a0=a out/a1=a out/a2=a out/b0=3 out/b1=3 out/b2=3"; got != want {
		t.Errorf("the download has %s, want %s", got, want)
	}
	mustRun(t, c, "data", "tag", "tokens", "prod")
	mustRun(t, c, "data", "rm", "--match", "tok*", "--yes")
	tagged := t.TempDir()
	mustRun(t, c, "data", "pull", "tokens:prod", tagged)
	if got, want := listFileTexts(t, tagged), listFileTexts(t, dir); got != want {
		t.Errorf("the download by tag has %s, want %s", got, want)
	}
	mustRun(t, c, "run", "--wait", "--input", "tokens:prod", "--", "sh", "-c", `cd "$LLMOS_INPUTS/tokens" && cat a0 a1 a2`)
}

func TestPendingJobReadsTheRerunOfUnreachableIndices(t *testing.T) {
	skipIfShort(t)
	c := startCluster(t, 1, 1, "")
	const prepare = "name: prepare\narray: 2\ncommand: mkdir out && echo v$NEW > out/$LLMOS_ARRAY_INDEX\noutputs: [{path: out, artifact: tokens}]"
	mustRun(t, c, "run", "--wait", writeJobFile(t, prepare))
	c.Agents[0].KillHost()
	_, err := c.AddAgent(t.Context(), 2)
	c.Must(err)
	c.WaitForOutput("silent", "nodes")

	const unreachable = "no reachable node has the output of indices 0-1 of job array prepare-1"
	if r := runCLI(t, c, "data", "pull", "tokens", t.TempDir()); r.code != 5 || !strings.Contains(r.stderr, unreachable) {
		t.Fatalf("a download of the unreachable output: %v, want exit code 5 and %q", r, unreachable)
	}
	mustRun(t, c, "run", writeJobFile(t, "name: train\ninputs: [tokens]\ncommand: cd $LLMOS_INPUTS/tokens && grep -H . * | tr ':' '='"))
	c.WaitForOutput(unreachable, "why", "train")
	mustRun(t, c, "run", "--wait", "--again", "prepare-1_0", "--env", "NEW=2")
	mustRun(t, c, "run", "--again", "prepare-1_1", "--env", "NEW=3")
	mustRun(t, c, "wait", "train")
	if got, want := inputsRead(t, c, "train"), "0=v2 1=v3"; got != want {
		t.Errorf("the job read %s, want %s", got, want)
	}
	c.WaitForOutput("input tokens includes the reruns up to job", "why", "train")

	api, err := c.Client()
	c.Must(err)
	t.Cleanup(func() { _ = api.Close() })
	page, err := api.ListArtifacts(t.Context(), &pb.ListArtifactsRequest{Name: "tokens", VersionLimit: 2, BeforeVersion: 4})
	c.Must(err)
	versions := page.Artifacts[0].Versions
	if len(versions) != 2 || versions[0].Version != 3 || !page.More || !slices.Equal(page.UnreachableVersions, []uint64{2}) {
		t.Errorf("the page is %v, want version 3, the unreachable version 2, and more versions", page)
	}
}

func TestDownloadOfOneIndexFromStoreNeedsItsVersion(t *testing.T) {
	skipIfShort(t)
	store := t.TempDir()
	c := startCluster(t, 1, 1, "")
	mustRun(t, c, "run", "--wait", writeJobFile(t, "name: prepare\narray: 2\ncommand: echo v > out\noutputs: [{path: out, artifact: tokens}]\nstore: "+store))
	wait.For(t, "the store to have version 1", func() bool {
		return runCLI(t, c, "data", "pull", "--store", store, "tokens@1", t.TempDir()).code == 0
	})
	s := runCLI(t, c, "data", "pull", "--store", store, "tokens", t.TempDir())
	if s.code != 6 || !strings.Contains(s.stderr, "download each index by its version, such as tokens@") {
		t.Errorf("llmos data pull without a version returned %v, want exit code 6 and a hint to name the version", s)
	}
}

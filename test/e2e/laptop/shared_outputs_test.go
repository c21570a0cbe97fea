package laptop

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"llmos/test/harness/wait"
)

// writableDir returns a directory that the nodes share, and in which every user can write.
func writableDir(t *testing.T) string {
	dir := publicTempDir(t)
	if err := os.Chmod(dir, 0o777); err != nil {
		t.Fatal(err)
	}
	return dir
}

// checkArtifactFiles pulls an artifact version, and compares the names of its files with want.
func (l *laptop) checkArtifactFiles(version, want string) {
	l.T.Helper()
	dir := publicTempDir(l.T.(*testing.T)) + "/pulled"
	l.runCLI("data", "pull", version, dir).checkOutput(0)
	list := l.runProgram("", "sh", "-c", `find "$0" -type f -printf '%f\n' | sort`, dir).checkOutput(0)
	if got := strings.Join(strings.Fields(list.stdout), " "); got != want {
		l.T.Errorf("%s has the files %q, want %q", version, got, want)
	}
}

func TestOverlappingOutputsAreRejected(t *testing.T) {
	l := startLaptop(t, 1)
	shared := "--workdir=" + writableDir(t)
	const hint = "to give each run its own directory, use --code upload or set code: upload"
	l.writeProjectFiles("tune.yaml", "{name: tune, command: 'sleep 600', sweep: {grid: {lr: [1, 2]}}, outputs: [{path: out, artifact: model}]}")
	l.runCLI("run", "--code=shared", shared, "tune.yaml").checkOutput(2, "runs would overwrite each other's output", hint, "--parallel 1")
	l.runCLI("run", "--code=shared", shared, "--parallel=1", "tune.yaml").checkOutput(0)
	other := []string{"run", "--code=shared", shared, "--name=other", "--save=out/part"}
	l.runCLI(append(other, "--", "true")...).checkOutput(2, "overlaps an output of job tune-1", hint, "--after tune-1:any")
	l.runCLI(append(other, "--after=tune-1:any", "--", "true")...).checkOutput(0)
	l.runCLI("stop", "tune").checkOutput(0)
	l.runCLI("wait", "other")
	l.runCLI("run", "--again=tune", "--parallel=2").checkOutput(2, "runs would overwrite each other's output")
}

func TestSerialRunsStoreOnlyTheirOwnFiles(t *testing.T) {
	l := startLaptop(t, 2)
	dir := writableDir(t)
	// Run 1 fails once. Every run rewrites config with the same content and modification time.
	writeFiles(t, dir, "run.sh", `i=$LLMOS_ARRAY_INDEX
mkdir -p out/nested
if [ $i = 1 ] && [ ! -e failed ]; then touch failed out/before-restart; exit 1; fi
echo $i >out/nested/part-$i
cp -p run.sh out/config
`)
	run := []string{"run", "--wait", "--code=shared", "--workdir=" + dir, "--parallel=1"}
	l.runCLI(append(run, "--array=3", "--retries=1", "--name=shards", "--save=out=shards", "--", "sh", "run.sh")...).checkOutput(0)
	// The retry can start before or after run 2, so the names identify the versions.
	for index, want := range map[string]string{"0": "config part-0", "1": "before-restart config part-1", "2": "config part-2"} {
		l.checkArtifactFiles(l.versionOfJob("shards", "shards-1_"+index), want)
	}

	l.runCLI(append(run, "--array=1", "--name=idle", "--save=out=idle", "--", "true")...).checkOutput(1)
	l.runCLI("why", "idle-1_0").checkOutput(0, "the run did not create or change any file there")

	// A job outside an array can publish files that already exist.
	l.runCLI("run", "--wait", "--code=shared", "--workdir="+dir, "--save=out=all", "--", "true").checkOutput(0)
	l.checkArtifactFiles("all", "before-restart config part-0 part-1 part-2")
}

func TestOutputIsReservedByItsRealPath(t *testing.T) {
	if testing.Short() {
		t.Skip("the second job waits 10 seconds for the path")
	}
	t.Parallel()
	l := startLaptop(t, 2)
	dir := writableDir(t)
	link := publicTempDir(t) + "/link"
	l.Must(os.Symlink(dir, link))
	l.writeProjectFiles("first.yaml", `{name: first, count: 2, outputs: [{path: out, artifact: first, ranks: each}],
command: 'mkdir -p out; touch out/a; echo started; until [ -e `+link+`.end ]; do sleep 0.1; done'}`)
	l.runCLI("run", "--code=shared", "--workdir="+dir, "first.yaml").checkOutput(0)
	l.WaitForLog("first", "started")
	for _, agent := range l.Agents {
		agent.Kill()
		l.Must(agent.Start())
	}
	second := []string{"run", "--wait", "--retries=0", "--name=second", "--code=shared", "--workdir=" + link, "--save=out=second", "--", "touch", "out/b"}
	l.runCLI(second...).checkOutput(125, "cannot use output out: another running job has an output at, above or below the same real path", "!first")
	l.Must(os.WriteFile(link+".end", nil, 0o644))
	l.runCLI("wait", "first").checkOutput(0)
	if _, err := os.Stat(dir + "/out/b"); err == nil {
		t.Error("the second job ran during the first job")
	}
	// This job leaves a state directory inside the output.
	l.runCLI("run", "--wait", "--code=shared", "--workdir="+dir+"/out", "--save=a=inner", "--", "true").checkOutput(0)
	l.runCLI(second...).checkOutput(0)
	l.checkArtifactFiles("second", "a b")
}

func TestOutputStaysReservedWhileTheAgentIsDown(t *testing.T) {
	if testing.Short() {
		t.Skip("a renewal takes 5 seconds")
	}
	t.Parallel()
	l := startLaptop(t, 1)
	dir := writableDir(t)
	l.runCLI("run", "--name=first", "--code=shared", "--workdir="+dir, "--save=out=first", "--",
		"sh", "-c", "mkdir out; touch out/a; echo started; until [ -e end ]; do sleep 0.1; done").checkOutput(0)
	l.WaitForLog("first", "started")
	waitForLeases := func(want int) {
		wait.NoError(t, func() error {
			if leases, _ := filepath.Glob(dir + "/.llmos-outputs/leases/*"); len(leases) != want {
				return fmt.Errorf("the leases are %q, want %d", leases, want)
			}
			return nil
		})
	}
	l.Agents[0].Kill()
	l.Must(os.Rename(dir+"/.llmos-outputs/leases", dir+"/removed"))
	waitForLeases(1)
	l.Must(l.Agents[0].Start())
	writeFiles(t, dir, "end", "")
	l.runCLI("wait", "first").checkOutput(0)
	l.checkArtifactFiles("first", "a")
	waitForLeases(0)
}

func TestRunFailsIfAnotherRunReplacedItsFile(t *testing.T) {
	if testing.Short() {
		t.Skip("the retries take several seconds")
	}
	t.Parallel()
	l := startLaptop(t, 1)
	for _, c := range []struct {
		name, other, retry string
		code               int
		want               string
	}{
		{"overwritten", "echo 1 >out/model", "", 1, `another run has overwritten "out/model", which an earlier attempt of this run wrote`},
		{"deleted", "rm out/model", "", 1, "another run has deleted 1 of the files"},
		{"rewritten", "echo 1 >out/model", "echo 0 >out/model", 0, "!another run"},
		{"cleared", "rm out/*", "rm out/*", 0, "!another run"},
	} {
		dir := writableDir(t)
		// Run 0 fails until run 1 has finished.
		writeFiles(t, dir, "run.sh", `mkdir -p out
if [ $LLMOS_ARRAY_INDEX = 1 ]; then `+c.other+`; touch out/other finished; exit; fi
if [ ! -e finished ]; then echo 0 >out/model; exit 1; fi
`+c.retry+"\ntouch out/metrics\n")
		l.runCLI("run", "--wait", "--code=shared", "--workdir="+dir, "--parallel=1", "--array=2", "--retries=3",
			"--name="+c.name, "--save=out="+c.name, "--", "sh", "run.sh").checkOutput(c.code)
		l.runCLI("why", c.name+"-1_0").checkOutput(0, c.want)
	}
}

func TestRerunFailsIfAJobWithANestedOutputReplacedItsFile(t *testing.T) {
	l := startLaptop(t, 1)
	for name, output := range map[string]string{"above": "out", "same": "out/run", "below": "out/run/model"} {
		dir := writableDir(t)
		run := []string{"run", "--wait", "--retries=0", "--code=shared", "--workdir=" + dir}
		const script = `mkdir -p out/run; cd out/run; [ -e model ] || echo 0 >model; touch metrics; [ "$FIXED" ]`
		l.runCLI(append(run, "--array=1", "--name="+name, "--save=out/run="+name, "--", "sh", "-c", script)...).checkOutput(1)
		l.runCLI(append(run, "--save="+output+"=other", "--", "sh", "-c", "echo 1 >out/run/model")...).checkOutput(0)
		rerun := []string{"run", "--wait", "--again=" + name + "-1", "-e", "FIXED=1"}
		l.runCLI(rerun...).checkOutput(1)
		l.runCLI("why", name+"-2_0").checkOutput(0, `another run has overwritten "out/run/model"`)
		l.Must(os.Remove(dir + "/out/run/model"))
		l.runCLI(rerun...).checkOutput(0)
	}
}

// versionOfJob returns the version of an artifact that a job has published.
func (l *laptop) versionOfJob(artifact, job string) string {
	l.T.Helper()
	for line := range strings.Lines(l.runCLI("data", "ls", artifact).checkOutput(0).stdout) {
		if strings.Contains(line, job) {
			version := strings.Fields(line)[0]
			return artifact + "@" + version[strings.LastIndex(version, "@")+1:]
		}
	}
	l.T.Fatalf("job %s has published no version of %s", job, artifact)
	return ""
}

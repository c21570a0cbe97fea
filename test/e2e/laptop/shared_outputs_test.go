package laptop

import (
	"os"
	"strings"
	"testing"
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

package upgrade

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"llmos/fsm"
	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/dirgen"
	"llmos/test/harness/fixture"
	"llmos/test/harness/releases"
	"llmos/test/harness/rig"
	"llmos/test/harness/wait"
)

// This file tests each encoding in which a release stored a directory. The tests of volumes are in stored_v10_test.go.

const (
	firstVersionWithContentArchive    = 8
	firstVersionWithStoredWrites      = 9 // an earlier release keeps written files on the task's node, for 7 days
	firstVersionWithShellPackages     = 10
	firstVersionWithInternalArtifacts = 11
)

// The archives in testdata contain the files of these scripts, so do not change them. Each script has only entries
// that every tested release keeps.
const (
	// plainFilesScript creates a directory that a release stores with one manifest entry for each file.
	plainFilesScript = `umask 022; mkdir -p dir/below; echo small >dir/below/small; : >dir/zero; echo text >"dir/résumé 1"
echo secret >private; chmod 600 private; echo true >tool; chmod 755 tool; yes llmos | head -c 3000000 >large
echo start >sparse; truncate -s 4M sparse; echo end >>sparse; `

	// linkedFilesScript adds a link to a directory, which makes a release store tar packs.
	linkedFilesScript = plainFilesScript + `ln -s dir/below current; mkdir empty; echo long >dir/$(printf %0150d 1); `

	// manyFilesScript has enough files to make a release store a code snapshot as tar packs.
	manyFilesScript = plainFilesScript + `mkdir many; for i in $(seq 300); do echo $i >many/$i; done; `

	// shellEditScript makes the changes to manyFilesScript that a release records in .llmos-layout.json.
	shellEditScript = `umask 022; rm -r dir/below many/7; ln -s tool link; ln -s /missing dangling; mkdir -m 700 empty; chmod 750 many
echo edited >tool; echo hidden >.rc; yes shell | head -c 2000000 >added; `

	// setupScript creates the environment that the shell changes. It deletes Python's files to keep the archive small.
	setupScript = `cd $LLMOS_ENV; rm -rf ./* ../pip/*; mkdir bin; echo built >kept; echo built >changed; echo built >deleted`

	packageEditScript = `cd $LLMOS_ENV; rm deleted; echo edited >changed
mkdir package; echo installed >package/module; ln -s package link; `
	readPackageScript = `cd $LLMOS_ENV; test ! -e deleted; grep . kept changed link/module; `
	editedPackages    = "kept:built\nchanged:edited\nlink/module:installed\n"
)

// encodedDirs has the scripts of the directories that the archives contain as a push and as an output.
var encodedDirs = map[string]string{"plain": plainFilesScript, "linked": linkedFilesScript, "many": manyFilesScript}

// expiringArtifact matches the names of code snapshots and environments.
var expiringArtifact = regexp.MustCompile(`default/(code/|env-)\S+`)

// in returns a script that creates a directory and runs script there.
func in(dir, script string) string { return fmt.Sprintf("mkdir -p %s; (cd %[1]s; %s); ", dir, script) }

// runInProject runs an llmos command that starts a job with a script, and returns the command's output.
func runInProject(c *fixture.Cluster, project, script string, args ...string) string {
	c.T.Helper()
	cmd := c.Command(c.Ctx, append(args, "--cpu", "10m", "--", "sh", "-ec", script)...)
	cmd.Dir = project
	out, err := cmd.CombinedOutput()
	if err != nil {
		c.T.Fatalf("llmos %s failed: %v: %s", strings.Join(args, " "), err, out)
	}
	return strings.ReplaceAll(string(out), "\r\n", "\n") // a shell has a terminal
}

// codeOf returns the reference of a job's code snapshot.
func codeOf(c *fixture.Cluster, job string) string {
	c.T.Helper()
	view, err := c.API.GetJob(c.Ctx, &pb.GetJobRequest{JobId: job})
	c.Must(err)
	inputs := view.Job.Spec.Roles[0].Inputs
	code := inputs[slices.IndexFunc(inputs, func(i *pb.InputSpec) bool { return i.Use == pb.InputUse_INPUT_USE_CODE })].Artifact
	return fmt.Sprint(code.Name, "@", code.Version)
}

// TestGenerateDataDirFixtureWithContent makes a release store directories by each route, and archives the data
// directories. To write an archive in testdata, run this in test/upgrade:
//
//	LLMOS_TEST_BASE=COMMIT LLMOS_TEST_STORE=testdata/COMMIT-content.tar.gz go test -run TestGenerateDataDirFixtureWithContent
func TestGenerateDataDirFixtureWithContent(t *testing.T) {
	file := os.Getenv(storeEnv)
	if file == "" {
		t.Skip("set LLMOS_TEST_STORE to regenerate an archive in testdata")
	}
	base := baseRelease(t)
	c := fixture.Start(t, rig.Config{Bin: buildRelease(t.Context(), t, base), Servers: 1, Agents: 1, Devices: "2xH100-80GB",
		Timing: "fast", NoSharedDir: true, CopyBinaries: true})

	empty := t.TempDir()
	runLocally(t, empty, "echo project >README")
	run := func(project, name, script string, flags ...string) {
		runInProject(c, project, script, append([]string{"run", "--wait", "--code", "upload", "--name", name}, flags...)...)
	}
	for name, script := range encodedDirs {
		project := filepath.Join(t.TempDir(), name)
		runLocally(t, "/", in(project+"/d", script))
		c.MustRun("data", "push", filepath.Join(project, "d"), "pushed-"+name)
		c.MustRun("run", "--wait", writeOutputJob(t, "output-"+name, in("d", script)))
		// A finished job stays in the state only if it has results.
		run(project, "code-"+name, `echo x >$LLMOS_CHECKPOINT_DIR/step-1; test -z "$COPY" || cp -a d "$COPY"`, "--checkpoint", "1h")
	}
	save := in("$DIR/.new", linkedFilesScript) + "mv $DIR/.new $DIR/step-5"
	run(empty, "tree", "DIR=out; "+save+"; echo step-5 >out/latest", "--checkpoint-path", "out")
	run(empty, "single", "DIR=$LLMOS_CHECKPOINT_DIR; "+save, "--checkpoint", "1h")
	if base.StateVersion >= firstVersionWithStoredWrites {
		run(empty, "written", in("d", manyFilesScript))
		addEditedShell(t, c, base)
	}
	c.WaitForStdout("good", "checkpoints", "tree")
	c.WaitForStdout("good", "checkpoints", "single")
	list := []string{"data", "ls"}
	if base.StateVersion >= firstVersionWithInternalArtifacts {
		list = append(list, "--internal")
	}
	for _, name := range expiringArtifact.FindAllString(c.MustRun(list...), -1) {
		c.MustRun("data", "pin", name)
	}
	c.Agents[0].KillHost()
	c.Servers[0].Stop(wait.Timeout)
	// The archive omits the node's extracted copies, so that every read uses the stored content.
	pack := exec.Command("tar", "-czSf", file, "-C", c.Dir, "--exclude=lock", "--exclude=llmos-shim-*",
		"--exclude=agent1/tasks", "--exclude=agent1/environments", "server1", "agent1", "client")
	if out, err := pack.CombinedOutput(); err != nil {
		t.Fatalf("tar failed: %v: %s", err, out)
	}
}

// writeOutputJob writes a job file that stores the directory d. The artifact has a tag, so it does not expire.
func writeOutputJob(t *testing.T, name, script string) (file string) {
	t.Helper()
	file = filepath.Join(t.TempDir(), "job.yaml")
	text := fmt.Sprintf("name: %s\ncommand: [sh, -ec, %q]\noutputs: [{path: d, artifact: '%[1]s:kept'}]\n", name, script)
	if err := os.WriteFile(file, []byte(text), 0o644); err != nil {
		t.Fatal(err)
	}
	return file
}

// addEditedShell adds a finished shell that has changed its code and its environment.
func addEditedShell(t *testing.T, c *fixture.Cluster, base release) {
	t.Helper()
	project := filepath.Join(t.TempDir(), "box")
	runLocally(t, "/", in(project+"/d", manyFilesScript))
	script := in("d", shellEditScript)
	args := []string{"shell", "--name", "box", "--code", "upload"}
	if base.StateVersion >= firstVersionWithShellPackages {
		script += packageEditScript
		args = append(args, "--setup", setupScript)
	}
	runInProject(c, project, script, args...)
	c.WaitForJob("box", "the end", isFinished)
}

// oldContent is a current cluster that has the content of a release.
type oldContent struct {
	*fixture.Cluster
	t       *testing.T
	project string
	copy    string // the path to which a task copies the files that it gets
	newNode string // a value for --where
}

// TestContentOfOldReleaseIsPulledAndUsed reads the directories that a release stored by each route. The tasks run on
// a node that has joined after the upgrade. Each release needs up to a minute, so only `make e2e-stored-content` reads
// those before the latest.
func TestContentOfOldReleaseIsPulledAndUsed(t *testing.T) {
	if testing.Short() {
		t.Skip("the test starts clusters")
	}
	tested := releases.All()
	if os.Getenv("LLMOS_TEST_ALL_RELEASES") == "" {
		tested = tested[len(tested)-1:]
	}
	for _, r := range tested {
		if r.StateVersion >= firstVersionWithContentArchive {
			t.Run(r.Commit, func(t *testing.T) { checkOldContent(t, r) })
		}
	}
}

func checkOldContent(t *testing.T, r release) {
	c := startFromUnpackedFixture(t, unpackArchive(t, filepath.Join("testdata", r.Commit+"-content.tar.gz")))
	c.WaitForStdout(fmt.Sprintf("state version %d, the newest", fsm.StateVersion), "upgrade")
	_, err := c.AddAgent(c.Ctx, 1)
	c.Must(err)
	c.Must(c.WaitReady(c.Ctx))
	o := &oldContent{Cluster: c, t: t, project: t.TempDir(), copy: filepath.Join(t.TempDir(), "copy")}
	o.newNode = "node = " + c.Agents[1].Name
	for name, script := range encodedDirs {
		o.checkArtifact("pushed-"+name, "d", ".", script)
		o.checkArtifact("output-"+name, "d", ".", script)
		o.checkArtifact(codeOf(c, "code-"+name+"-1"), "code/d", "d", script)
		o.MustRun("run", "--wait", "--again", "code-"+name, "--env", "COPY="+o.copy, "--where", o.newNode)
		o.checkCopy("the code of "+name, script)
	}
	for _, job := range []string{"tree", "single"} {
		o.checkPull("step-5", linkedFilesScript, "checkpoints", "pull", job)
		o.checkTask("$LLMOS_INPUTS/in", linkedFilesScript, "run", "--wait", "--input", "in="+job+"@5")
	}
	o.checkTask("$LLMOS_RESUME", linkedFilesScript, "run", "--wait", "--checkpoint", "1h", "--resume", "single-1")
	o.checkTask("$LLMOS_RESUME", linkedFilesScript, "run", "--wait", "--checkpoint-path", "out", "--resume", "tree-1")
	o.checkPull("out/step-5", linkedFilesScript, "checkpoints", "pull", "--tree", "tree")
	o.checkTask("out/$(cat out/latest)", linkedFilesScript, "run", "--wait", "--checkpoint-path", "out", "--resume", "tree-1")
	if r.StateVersion >= firstVersionWithStoredWrites {
		o.checkPull("d", manyFilesScript, "pull", "written")
		o.checkShell(r)
	}
}

func (o *oldContent) checkArtifact(name, pulledDir, inputDir, script string) {
	o.t.Helper()
	o.checkPull(pulledDir, script, "data", "pull", name)
	o.checkTask("$LLMOS_INPUTS/in/"+inputDir, script, "run", "--wait", "--input", "in="+name)
}

// checkShell continues the shell twice, so that the second job reads what the current binary has stored.
func (o *oldContent) checkShell(r release) {
	pulled := filepath.Join(o.t.TempDir(), "pulled")
	o.MustRun("pull", "box", pulled)
	checkFiles(o.t, "the pulled shell", runLocally(o.t, pulled, "ls -A; cat d/tool d/.rc; wc -c <d/added"), "d\nedited\nhidden\n2000000\n")
	for range 2 {
		o.checkTask("d", manyFilesScript+shellEditScript, "shell", "--continue", "box")
		o.WaitForJob("box", "the end", isFinished)
	}
	if r.StateVersion < firstVersionWithShellPackages {
		return
	}
	if got := runInProject(o.Cluster, o.project, readPackageScript, "shell", "--continue", "box"); !strings.Contains(got, editedPackages) {
		o.t.Errorf("the shell's environment has:\n%swant:\n%s", got, editedPackages)
	}
}

// checkPull runs a pull command, and compares the path dir of the download with the files of script.
func (o *oldContent) checkPull(dir, script string, args ...string) {
	o.t.Helper()
	pulled := filepath.Join(o.t.TempDir(), "pulled")
	o.MustRun(append(args, pulled)...)
	o.compare(fmt.Sprint("llmos ", args), o.list(filepath.Join(pulled, dir)), o.listScript(script))
}

// checkTask starts a job on the new node, and compares the task's directory dir with the files of script.
func (o *oldContent) checkTask(dir, script string, args ...string) {
	o.t.Helper()
	runInProject(o.Cluster, o.project, fmt.Sprintf("cp -a %s/. %s", dir, o.copy), append(args, "--where", o.newNode)...)
	o.checkCopy(fmt.Sprintf("%s in llmos %s", dir, args), script)
}

// checkCopy compares a task's copy with the files of script, and deletes the copy.
func (o *oldContent) checkCopy(subject, script string) {
	o.t.Helper()
	got := o.list(o.copy)
	o.compare(subject, got, o.listScript(script).AsInput(got))
	o.Must(dirgen.Remove(o.copy))
}

func (o *oldContent) compare(subject string, got, want dirgen.Listing) {
	o.t.Helper()
	if err := dirgen.Compare(got, want); err != nil {
		o.t.Errorf("%s: %v", subject, err)
	}
}

func (o *oldContent) listScript(script string) dirgen.Listing {
	o.t.Helper()
	dir := o.t.TempDir()
	runLocally(o.t, dir, script)
	return o.list(dir)
}

// list returns a listing without the modification times, which most old encodings lack.
func (o *oldContent) list(dir string) dirgen.Listing {
	o.t.Helper()
	listing, err := dirgen.Read(dir)
	o.Must(err)
	for name, e := range listing {
		e.ModifiedNS = 0
		listing[name] = e
	}
	return listing
}

package laptop

import (
	"cmp"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"testing"
	"time"

	pb "llmos/proto/llmos/v1"
)

const commitAll = "git add -A; git -c user.name=test -c user.email=test@example.com commit -qm "

func requireProgram(t *testing.T, name string) {
	t.Helper()
	if _, err := exec.LookPath(name); err != nil {
		t.Skip(err)
	}
}

// agentPrefixes returns the command prefixes of agents with each kind of environment mount.
func agentPrefixes() map[string][]string {
	prefixes := map[string][]string{"default": nil}
	if os.Geteuid() == 0 && exec.Command("unshare", "--mount", "setpriv", "--bounding-set", "-sys_admin", "true").Run() == nil {
		prefixes["without mount namespaces"] = []string{"setpriv", "--bounding-set", "-sys_admin"}
	}
	return prefixes
}

func (l *laptop) addAgents(count int) {
	for range count {
		_, err := l.AddAgent(l.Ctx, len(l.Agents))
		l.Must(err)
	}
}

// changePackages upgrades a, removes b, installs c, and adds a script that contains the environment's path.
const changePackages = `pip install -q a==2 c; pip uninstall -qy b
printf '#!%s/bin/python\nimport a, c; print("a is", a.VERSION)\n' $LLMOS_ENV >$LLMOS_ENV/bin/tool; chmod +x $LLMOS_ENV/bin/tool; `

const checkPackages = "tool; python -c 'import b' 2>/dev/null || echo b is gone; "

func TestContinuedShellKeepsInstalledPackages(t *testing.T) {
	for name, prefix := range agentPrefixes() {
		t.Run(name, func(t *testing.T) {
			l := startPythonLaptop(t, prefix...)
			l.writeProjectFiles("requirements.txt", "a==1\nb==1\n")
			l.runCLI(slices.Concat([]string{"shell", "--name", "box"}, l.flags[2:], []string{"--", "sh", "-ec", changePackages})...).
				checkOutput(0)
			for range 2 { // the second job must pass on what it has restored
				l.runCLI("shell", "--continue", "box", "--", "sh", "-ec", checkPackages+"ls -A").
					checkOutput(0, "a is 2", "b is gone", "!.llmos-")
			}
			l.runCLI("wait", "box")
			l.runCLI("pull", "box", "saved").checkOutput(0)
			l.runProgram("", "ls", "-A", "saved").checkOutput(0, "!.llmos-")
		})
	}
}

// TestWorkspaceReopensOnAnotherNode writes LLMOS_TEST_WORKSPACE_FILES files, and logs the times to reopen.
func TestWorkspaceReopensOnAnotherNode(t *testing.T) {
	requireProgram(t, "git")
	files, err := strconv.Atoi(cmp.Or(os.Getenv("LLMOS_TEST_WORKSPACE_FILES"), "300"))
	if err != nil {
		t.Fatal(err)
	}
	for name, prefix := range agentPrefixes() {
		t.Run(name, func(t *testing.T) {
			l := startPythonLaptop(t, prefix...)
			l.addAgents(2)
			open := func(script string, flags ...string) commandResult {
				t.Helper()
				return l.runCLI(slices.Concat([]string{"workspace", "dev"}, flags, []string{"--", "sh", "-ec", script})...)
			}
			l.writeProjectFiles("requirements.txt", "a==1\nb==1\n", "code.txt", "original\n", ".config/name", "hidden\n")
			l.runProgram("", "sh", "-ec", "git init -q; "+commitAll+"first").checkOutput(0)
			generate := fmt.Sprintf(`mkdir many; (cd many; seq %d | split -l 1 -a 5); `, files)
			open("git status --short; "+changePackages+generate+commitAll+"second; echo edited >code.txt; echo alias >~/.rc",
				append(l.flags[2:], "--size", "10Gi")...).checkOutput(0, "created workspace dev", "!?? ", "! M ")
			first := l.waitForVolume("dev", pb.VolumeStatus_VOLUME_STATUS_IDLE)

			// The same node uses its directory as it is.
			inode := open("stat -c 'inode %i' code.txt").checkOutput(0).stdout
			l.waitForVolume("dev", pb.VolumeStatus_VOLUME_STATUS_IDLE)
			start := time.Now()
			open("stat -c 'inode %i' code.txt").checkOutput(0, inode)
			reopened := time.Since(start)
			if view := l.waitForVolume("dev", pb.VolumeStatus_VOLUME_STATUS_IDLE); view.NodeName != first.NodeName ||
				view.Volume.Version != first.Volume.Version {
				t.Errorf("the unchanged workspace is %v, want the node and the version of %v", view, first)
			}
			start = time.Now()
			l.runCLI("shell", "--workdir", "/", "--", "true").checkOutput(0)
			t.Logf("with %d files, the workspace reopened in %v, and a plain shell started in %v", files, reopened, time.Since(start))

			holders := first.Versions[0].NodeIds
			for _, node := range holders {
				l.runCLI("drain", node).checkOutput(0)
			}
			start = time.Now()
			open(checkPackages+"git fsck; git log --format=%s; git status --short; cat code.txt ~/.rc; ls many | wc -l").
				checkOutput(0, "a is 2", "b is gone", "second\nfirst\n M code.txt\nedited\nalias\n"+strconv.Itoa(files)+"\n")
			t.Logf("the workspace reopened on another node, and was checked, in %v", time.Since(start))
			for _, node := range holders {
				l.runCLI("drain", "--undo", node).checkOutput(0)
			}
			open("rm -r many; $LLMOS_PROGRAM run --follow -- sh -c 'cat code.txt .config/name; python -c \"import b\"'").
				checkOutput(0, "edited\nhidden\n")
		})
	}
}

// removeInputsOf waits for a job to finish, and removes the artifacts that the job has used.
func (l *laptop) removeInputsOf(job string) {
	l.runCLI("wait", job)
	for _, in := range l.WaitForJob(job, "a spec", func(*pb.JobView) bool { return true }).Job.Spec.Roles[0].Inputs {
		l.runCLI("data", "rm", "--all", in.Artifact.Name).checkOutput(0)
	}
}

func TestWorkspaceWarnsIfItsCodeWasNeverInstalled(t *testing.T) {
	l := startLaptop(t, 1)
	l.writeProjectFiles("app/train.py", "print()\n")
	l.runCLI("volume", "create", "db", "--personal").checkOutput(0)
	l.runInVolume("touch app", "--follow").checkOutput(0) // the file blocks the project's directory
	l.dir = filepath.Join(l.dir, "app")
	l.env = []string{"PWD=" + l.dir}
	l.runCLI("workspace", "db", "--", "true").checkOutput(2, "finished before the shell started")
	l.removeInputsOf("db")
	l.runInVolume("rm app", "--follow").checkOutput(0)
	l.runCLI("workspace", "db", "--", "true").checkOutput(0, "workspace db has no complete copy of its code and packages")
}

func TestWorkspaceKeepsItsSettingsAndItsName(t *testing.T) {
	requireProgram(t, "git")
	l := startLaptop(t, 1, "--devices", "2xH100-80GB")
	const countGPUs = `echo "GPUs: $CUDA_VISIBLE_DEVICES."`
	// The project is a linked work tree, whose .git is a file.
	script := "git init -q main; cd main; echo one >file; " + commitAll + "first; git worktree add -q -b topic ../linked"
	l.runProgram("", "sh", "-ec", script).checkOutput(0)
	l.dir = filepath.Join(l.dir, "linked")
	l.runCLI("workspace", "dev", "--gpus", "2", "--", "sh", "-ec", "git status --short --branch; git log --format=%s; "+countGPUs).
		checkOutput(0, "## topic\nfirst\nGPUs: 0,1.")
	l.dir = publicTempDir(t)
	l.runCLI("workspace", "dev", "--", "sh", "-c", "cat file; "+countGPUs).checkOutput(0, "one\nGPUs: 0,1.")
	l.runCLI("workspace", "dev", "--setup", "true").checkOutput(2, "an existing workspace")

	// The workspace opens even if its code and its input are gone.
	l.writeProjectFiles("corpus", "text\n")
	l.runCLI("data", "push", "corpus", "corpus").checkOutput(0)
	l.runCLI("workspace", "dev", "--gpus", "0", "--input", "corpus", "--", "sh", "-c", "cat $LLMOS_INPUTS/corpus/*").checkOutput(0, "text")
	l.removeInputsOf("dev")
	l.runCLI("workspace", "dev", "--keep", "--idle", "1h", "--", "cat", "file").
		checkOutput(0, "one", "without the input corpus", "!code and packages")

	l.runCLI("workspace", "dev", "--", "cat", "file").checkOutput(0, "already open", "one")
	l.runCLI("workspace", "dev", "--gpus", "1").checkOutput(2, "stop the job first")
	l.runCLI("volume", "create", "shared").checkOutput(0)
	l.runCLI("workspace", "shared").checkOutput(6, "not a workspace")
	requireProgram(t, "ssh")
	l.writeProjectFiles("ssh-config", l.runCLI("ssh-config", "--client-dir", l.ClientDir()).checkOutput(0).stdout)
	l.runProgram("", "ssh", "-F", "ssh-config", "dev.llmos", "cat file").checkOutput(0, "one")
}

func TestWorkspaceKeepsTrackedLinksAndSubmodules(t *testing.T) {
	requireProgram(t, "git")
	l := startLaptop(t, 1)
	l.writeProjectFiles("library/code", "library\n", "main/lib/file", "text\n")
	l.runProgram("", "sh", "-ec", "(cd library; git init -q; "+commitAll+"inner); cd main; git init -q; "+
		"ln -s file lib/link; ln -s lib alias; ln -s missing broken; "+
		"git -c protocol.file.allow=always submodule add -q ../library lib/sub; "+commitAll+"outer").checkOutput(0)
	l.dir = filepath.Join(l.dir, "main")
	l.runCLI("workspace", "dev", "--", "sh", "-ec",
		"echo changes: $(git status --short).; readlink lib/link; cat alias/link lib/sub/code; git -C lib/sub log --format=%s").
		checkOutput(0, "changes: .\nfile\ntext\nlibrary\ninner\n")
}

func TestWorkspaceThatNeverStartedGetsTheCurrentProject(t *testing.T) {
	requireProgram(t, "git")
	l := startLaptop(t, 1)
	top := l.dir
	for _, name := range []string{"first", "second"} {
		l.runProgram("", "sh", "-ec", "git init -q "+name+"; cd "+name+"; echo "+name+" >file; "+commitAll+name).checkOutput(0)
	}
	l.dir = filepath.Join(top, "first")
	l.runCLI("workspace", "dev", "--size", "3Gi", "--secret", "KEY=missing").checkOutput(3, "created workspace dev")
	l.dir = filepath.Join(top, "second")
	l.runCLI("workspace", "dev", "--", "sh", "-ec", "cat file; git log --format=%s").checkOutput(0, "3 GiB", "second\nsecond\n")

	// A volume that a job has used keeps its files.
	l.runCLI("volume", "create", "db", "--personal").checkOutput(0)
	l.runInVolume("echo kept >log", "--follow").checkOutput(0)
	l.runCLI("workspace", "db", "--", "sh", "-ec", "cat ~/log file").checkOutput(0, "no git history", "kept\nsecond\n")
}

func TestWorkspaceReopensWithoutDeletedSecret(t *testing.T) {
	l := startLaptop(t, 1)
	l.setSecret("old", "one")
	l.setSecret("current", "two")
	l.runCLI("workspace", "dev", "--secret", "old=old", "--secret", "current=current", "--", "true").checkOutput(0)
	l.runCLI("wait", "dev")
	l.runCLI("secret", "rm", "old").checkOutput(0)
	l.runCLI("workspace", "dev", "--", "sh", "-ec", "echo secrets: $(ls $LLMOS_SECRETS).").
		checkOutput(0, "without the secret old", "secrets: current.")
}

func TestContinuedWorkspaceReportsNoMissingFiles(t *testing.T) {
	l := startLaptop(t, 1)
	l.runCLI("workspace", "dev", "--", "sh", "-c", "echo edited >file").checkOutput(0)
	l.runCLI("shell", "--continue", "dev", "--", "cat", "file").checkOutput(0, "edited", "!stored no files")
}

func TestWorkspaceReopensInItsQueue(t *testing.T) {
	l := startLaptop(t, 1)
	l.writeProjectFiles("queues.yaml", "queues: [{name: default}, {name: red}, {name: blue}]")
	l.runCLI("queue", "apply", "queues.yaml").checkOutput(0)
	l.loginAs("bob", "blue").runCLI("workspace", "dev", "--", "true").checkOutput(0, "created workspace")
	l.runCLI("workspace", "dev", "--queue", "red", "--", "sh", "-c", "echo edited >file").checkOutput(0, "created workspace")
	l.runCLI("workspace", "dev", "--", "cat", "file").checkOutput(0, "edited", "!created workspace")
	l.runCLI("workspace", "dev", "--queue", "blue", "--", "true").checkOutput(0, "created workspace")
	l.runCLI("workspace", "dev", "--", "true").checkOutput(2, "queues blue and red both have your workspace dev")
}

package laptop

import (
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"

	"google.golang.org/protobuf/encoding/protojson"

	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/fixture"
	"llmos/test/harness/rig"
	"llmos/test/harness/wait"
)

func (l *laptop) getVolume(name string) *pb.VolumeView {
	l.T.Helper()
	list := &pb.ListVolumesResponse{}
	l.Must(protojson.Unmarshal([]byte(l.runCLI("volume", "ls", name, "-o", "json").checkOutput(0).stdout), list))
	return list.Volumes[0]
}

// waitForVolume waits until a volume has the given status, and its current version has two copies.
func (l *laptop) waitForVolume(name string, status pb.VolumeStatus) (view *pb.VolumeView) {
	l.T.Helper()
	wait.For(l.T, "volume "+name+" to have "+status.String(), func() bool {
		view = l.getVolume(name)
		isReplicated := func(v *pb.ArtifactVersion) bool { return v.Version == view.Volume.Version && len(v.NodeIds) >= 2 }
		return view.Status == status && slices.ContainsFunc(view.Versions, isReplicated)
	})
	return view
}

func (l *laptop) agentNamed(name string) *rig.Process {
	return l.Agents[slices.IndexFunc(l.Agents, func(p *rig.Process) bool { return p.Name == name })]
}

// runInVolume runs a script in the directory of the volume db.
func (l *laptop) runInVolume(script string, flags ...string) commandResult {
	l.T.Helper()
	return l.runCLI(slices.Concat([]string{"run", "--volume", "db"}, flags, []string{"--", "sh", "-ec",
		"cd $LLMOS_VOLUME_DB; " + script})...)
}

func TestVolumeHasOneWriterAndMovesWithItsFiles(t *testing.T) {
	l := startLaptop(t, 3)
	l.runInVolume("true").checkOutput(3, "llmos volume create db")
	l.runCLI("volume", "create", "db", "--size", "2Mi", "--queue", "default").checkOutput(0)
	l.runInVolume("true", "--tasks", "2").checkOutput(2, "must have one task")
	l.runInVolume("echo first >log; ln -s log link; echo started; sleep 600", "--name", "first").checkOutput(0)
	l.WaitForLog("first", "started")
	l.runInVolume("echo second >>link", "--name", "second").checkOutput(0)
	l.WaitForOutput("volume db is in use by job first-1", "why", "second")
	l.runCLI("why", "second").checkOutput(0, "!could start now")
	l.runCLI("volume", "rm", "db", "--yes").checkOutput(6, "job first-1 uses it")
	l.runCLI("stop", "first").checkOutput(0)
	l.runCLI("wait", "second").checkOutput(0)

	l.waitForVolume("db", pb.VolumeStatus_VOLUME_STATUS_IDLE)
	for _, agent := range l.Agents { // at least one node has no copy
		l.runInVolume("cat log; echo "+agent.Name+" >>link", "--follow", "--where", "node="+agent.Name).checkOutput(0, "first\nsecond\n")
	}

	l.runInVolume("head -c 3000000 /dev/urandom >large", "--follow").checkOutput(1, "volume db exceeded its size limit of 2 MiB")
	l.waitForVolume("db", pb.VolumeStatus_VOLUME_STATUS_FULL)
	l.runInVolume("cp large larger", "--follow").checkOutput(1, "volume db exceeded its size limit of 2 MiB")
	l.runInVolume("rm larger", "--follow").checkOutput(0)
	l.runCLI("volume", "resize", "db", "1Gi").checkOutput(0)
	l.runInVolume("wc -c large; wc -l log", "--follow").checkOutput(0, "3000000 large", "5 log")
	l.runCLI("volume", "pull", "db", "copy").checkOutput(0)
	l.runProgram("", "head", "-n", "2", "copy/link").checkOutput(0, "first\nsecond\n")
	l.runCLI("data", "du").checkOutput(0, "VOLUMES", "default")
	l.runCLI("volume", "rm", "db", "--yes").checkOutput(0)
	wait.For(t, "the nodes to delete the directories", func() bool {
		return !slices.ContainsFunc(l.Agents, func(p *rig.Process) bool {
			entries, _ := os.ReadDir(filepath.Join(p.DataDir, "volumes"))
			return len(entries) > 0
		})
	})
}

func TestDrainWarnsThatServiceWithVolumeStopsFirst(t *testing.T) {
	if testing.Short() {
		t.Skip("a new leader waits 10 seconds before it stops a replica")
	}
	t.Parallel()
	requireProgram(t, "/usr/bin/python3")
	l := startLaptop(t, 2)
	l.runCLI("volume", "create", "db").checkOutput(0)
	l.runCLI("serve", "--name", "web", "--volume", "db", "--", "sh", "-c",
		"echo started >>$LLMOS_VOLUME_DB/log; echo ready; exec /usr/bin/python3 -m http.server $LLMOS_PORT_HTTP").checkOutput(0)
	l.runCLI("volume", "ls", "db").checkOutput(0, "is in use by service web-1", "llmos stop web-1\n")
	node := l.WaitForJob("web-1_0", "a task", func(v *pb.JobView) bool { return len(v.Tasks) > 0 }).Tasks[0].NodeId
	l.WaitUntilReady("web-1_0")
	l.runCLI("drain", "--stop-after", "1h", node).checkOutput(0, "service web-1 is unavailable while its replica moves")
	l.WaitForOutput("in use by web-1_1", "volume", "ls")
	l.WaitUntilReady("web-1_1")
	l.runCLI("stop", "web").checkOutput(0)
	l.runInVolume("cat log", "--follow").checkOutput(0, "started\nstarted\n")
}

func TestVolumeFallsBackOnlyOnRequest(t *testing.T) {
	if testing.Short() {
		t.Skip("the servers need several seconds to give up a node")
	}
	l := startLaptop(t, 3)
	l.runCLI("volume", "create", "db", "--personal").checkOutput(0)
	l.runInVolume("echo stored >log", "--follow").checkOutput(0)
	l.waitForVolume("db", pb.VolumeStatus_VOLUME_STATUS_IDLE)
	l.writeProjectFiles("job.yaml", `{name: writer, lost_after: 1s, volumes: [db], command: 'cd $LLMOS_VOLUME_DB
; echo found $(cat log).; echo attempt$LLMOS_EPOCH >>log; echo started$LLMOS_EPOCH; sleep 600'}`)
	l.runCLI("run", "job.yaml").checkOutput(0)
	l.WaitForLog("writer", "started1")
	lost := l.agentNamed(l.waitForVolume("db", pb.VolumeStatus_VOLUME_STATUS_IN_USE).NodeName)
	lost.KillHost()
	l.WaitForJob("writer", "a requeue", func(v *pb.JobView) bool { return v.Job.State == pb.JobState_JOB_STATE_PENDING })
	l.WaitForOutput("has its newest files on node "+lost.Name, "why", "writer")
	l.runCLI("volume", "recover", "db").checkOutput(6, "version 1, which was stored", "add --yes")
	l.runCLI("volume", "recover", "db", "--yes").checkOutput(0)
	l.WaitForLog("writer", "started2")
	l.runCLI("stop", "writer").checkOutput(0)

	l.Must(lost.StartAfterReboot())
	l.WaitForOutput("set aside by a recovery", "volume", "ls", "db")
	view := l.waitForVolume("db", pb.VolumeStatus_VOLUME_STATUS_IDLE)
	current := strconv.FormatUint(view.Volume.Version, 10)
	setAside := view.Versions[slices.IndexFunc(view.Versions, func(v *pb.ArtifactVersion) bool { return v.Volume.SetAside })]
	returned := strconv.FormatUint(setAside.Version, 10)
	l.runInVolume("cat log", "--follow").checkOutput(0, "stored\nattempt2\n")
	l.runCLI("volume", "pull", "db", "--version", returned, "returned").checkOutput(0)
	l.runProgram("", "cat", "returned/log").checkOutput(0, "stored\nattempt1\n")
	l.runCLI("volume", "recover", "db", "--version", returned, "--yes").checkOutput(0)
	l.runInVolume("cat log", "--follow").checkOutput(0, "stored\nattempt1\n")
	l.runCLI("volume", "rm", "db", "--version", current, "--yes").checkOutput(0)
	l.runCLI("volume", "ls", "db").checkOutput(0, "!set aside")
}

func TestVolumeKeepsFilesThatAreNewerThanTheBackup(t *testing.T) {
	if testing.Short() {
		t.Skip("a restore takes several seconds")
	}
	l := startLaptop(t, 3)
	l.runCLI("volume", "create", "db").checkOutput(0)
	l.runInVolume("echo before >log", "--follow").checkOutput(0)
	l.waitForVolume("db", pb.VolumeStatus_VOLUME_STATUS_IDLE)
	backup := filepath.Join(t.TempDir(), "cluster.backup")
	l.MustRun("backup", backup)
	t.Setenv("LLMOS_RECOVERY_KEY", strings.TrimSpace(l.MustRun("backup", "key")))
	l.runInVolume("echo after >>log", "--follow").checkOutput(0)
	newest := l.waitForVolume("db", pb.VolumeStatus_VOLUME_STATUS_IDLE).Volume.Version

	l.Servers[0].Kill()
	_, _, err := l.Restore(l.Ctx, backup)
	l.Must(err)
	l.Must(l.WaitReady(l.Ctx))
	wait.For(t, "the nodes to report the newest version", func() bool {
		return l.waitForVolume("db", pb.VolumeStatus_VOLUME_STATUS_UNCONFIRMED).Volume.Version == newest
	})
	l.MustRun("resume")
	l.runInVolume("echo found $(cat log).", "--name", "reader").checkOutput(0)
	l.WaitForOutput("because the cluster was restored", "why", "reader")
	l.runCLI("volume", "recover", "--all", "--yes").checkOutput(0)
	l.WaitForLog("reader", "found before after.")
}

func TestRestoreAdoptsVolumesFromTheirCopies(t *testing.T) {
	if testing.Short() {
		t.Skip("a restore takes several seconds")
	}
	l := startLaptop(t, 2)
	l.runCLI("volume", "create", "db").checkOutput(0)
	backup := filepath.Join(t.TempDir(), "cluster.backup")
	l.MustRun("backup", backup)
	t.Setenv("LLMOS_RECOVERY_KEY", strings.TrimSpace(l.MustRun("backup", "key")))
	l.runCLI("volume", "rm", "db", "--yes").checkOutput(0)
	l.runCLI("volume", "create", "db").checkOutput(0)
	lost := l.Agents[0]
	l.runInVolume("echo newest >log", "--follow", "--where", "node="+lost.Name).checkOutput(0)
	l.writeProjectFiles("main.py", "print('hello')\n")
	l.runCLI("workspace", "dev", "--where", "node="+lost.Name, "--env", "COLOR=teal", "--", "sh", "-c", "echo mine >notes").checkOutput(0)
	l.waitForVolume("db", pb.VolumeStatus_VOLUME_STATUS_IDLE)
	l.waitForVolume("dev", pb.VolumeStatus_VOLUME_STATUS_IDLE)

	lost.KillHost()
	l.Servers[0].Kill()
	_, _, err := l.Restore(l.Ctx, backup)
	l.Must(err)
	l.WaitForOutput("db-", "volume", "ls") // the replaced volume has given up its name
	l.WaitForOutput("dev ", "volume", "ls")
	l.runCLI("volume", "recover", "--all", "--yes").checkOutput(0, "recovered 3 volumes")
	l.MustRun("resume")
	survivor := "node=" + l.Agents[1].Name
	l.runInVolume("cat log", "--follow", "--where", survivor).checkOutput(0, "newest\n")
	l.runCLI("workspace", "dev", "--where", survivor, "--", "sh", "-c", "echo $COLOR; cat notes").checkOutput(0, "teal", "mine", "!created")

	id := l.getVolume("db").Volume.Definition.Id
	hasDirectory := func() bool {
		found, err := filepath.Glob(filepath.Join(lost.DataDir, "volumes", id+"*"))
		l.Must(err)
		return len(found) > 0
	}
	if !hasDirectory() {
		t.Fatal("the lost node has no directory of the volume")
	}
	l.runCLI("volume", "rm", "db", "--yes").checkOutput(0)
	l.Must(lost.Start())
	wait.For(t, "the returning node to delete the removed volume", func() bool { return !hasDirectory() })
	if listing := l.MustRun("volume", "ls", "-o", "json"); strings.Contains(listing, id) {
		t.Errorf("the removed volume %s has returned with its node: %s", id, listing)
	}
}

func TestVolumeBelongsToTheUserOfEachTask(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("only root can run tasks as several users")
	}
	cfg := rig.Config{Dir: publicTempDir(t), Servers: 1, Agents: 1, Timing: "fast", NoSharedDir: true, CopyBinaries: true}
	l := &laptop{Cluster: fixture.Start(t, cfg), dir: publicTempDir(t)}
	l.runCLI("volume", "create", "db").checkOutput(0)
	const script = "touch file; ln -f file link; stat -c %U . file"
	l.runInVolume(script, "--follow", "--user", "nobody").checkOutput(0, "nobody\nnobody\n")
	l.runInVolume(script, "--follow", "--user", "daemon").checkOutput(0, "daemon\ndaemon\n")
	l.runInVolume(script, "--follow").checkOutput(0, "root\nroot\n")
}

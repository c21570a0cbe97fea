package laptop

import (
	"cmp"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/wait"
)

// databaseWriter moves units between accounts in WAL mode, and keeps a counter in a mapped file. Each step
// commits first and counts second, so a state from one instant has a counter of the last step or the one before.
const databaseWriter = `
import mmap, os, random, sqlite3, time
db = sqlite3.connect("bank.db", isolation_level=None)
db.executescript("""pragma journal_mode=wal; pragma synchronous=off; pragma mmap_size=100000000;
  create table if not exists accounts(id integer primary key, units, note);
  create index if not exists by_units on accounts(units); create table if not exists steps(n, at);""")
if not db.execute("select * from steps").fetchall():
    db.execute("begin")
    db.executemany("insert into accounts values(?, 0, randomblob(1000))", [(i,) for i in range(3000)])
    db.execute("insert into steps values(0, 0)")
    db.execute("commit")
step, at = db.execute("select * from steps").fetchone()
print("continuing after", step, "at", at, flush=True)
file = os.open("counter", os.O_RDWR | os.O_CREAT)
os.ftruncate(file, 8)
counter = memoryview(mmap.mmap(file, 8)).cast("q")
counter[0] = step
print("database ready", flush=True)
while True:
    step += 1
    db.execute("begin")
    for change in 1, -1:
        db.execute("update accounts set units = units + ?, note = randomblob(1000) where id = ?", (change, random.randrange(3000)))
    db.execute("update steps set n = ?, at = ?", (step, time.time()))
    db.execute("commit")
    counter[0] = step
`

const databaseChecker = `
import sqlite3, struct
db = sqlite3.connect("bank.db")
(step,), (counter,) = db.execute("select n from steps").fetchone(), struct.unpack("q", open("counter", "rb").read())
print(*db.execute("pragma integrity_check").fetchone(), *db.execute("select sum(units) from accounts").fetchone(), step - counter in (0, 1))
`

// bothWriters removes the locks that git leaves after a crash.
const bothWriters = `mkdir -p repo; (cd repo; git init -q; find .git -name '*.lock' -delete; i=0; while :; do i=$((i + 1))
  date +%N >file$((i % 20)); ` + commitAll + `$i; [ $i != 1 ] || echo repository ready; done) &
exec /usr/bin/python3 -c "$WRITER"`

// TestVersionsOfBusyVolumeAreIntact checks LLMOS_TEST_VOLUME_VERSIONS versions.
func TestVersionsOfBusyVolumeAreIntact(t *testing.T) {
	if testing.Short() {
		t.Skip("the servers need several seconds to give up a node")
	}
	requireProgram(t, "git")
	requireProgram(t, "/usr/bin/python3")
	versions, err := strconv.Atoi(cmp.Or(os.Getenv("LLMOS_TEST_VOLUME_VERSIONS"), "3"))
	if err != nil {
		t.Fatal(err)
	}
	l := startLaptop(t, 3)
	l.runCLI("volume", "create", "db").checkOutput(0)
	l.runCLI("volume", "save", "db", "--every", "10ms").checkOutput(2, "must be at least 1s")
	l.runCLI("volume", "save", "db", "--every", "1s").checkOutput(0, "has no files yet")
	l.writeProjectFiles("job.yaml", "{name: writer, lost_after: 1s, volumes: [db], command: [sh, -c, "+
		strconv.Quote("cd $LLMOS_VOLUME_DB; "+bothWriters)+"], env: {WRITER: "+strconv.Quote(databaseWriter)+"}}")
	l.runCLI("run", "job.yaml").checkOutput(0)
	l.WaitForLog("writer", "database ready")
	l.WaitForLog("writer", "repository ready")
	l.runCLI("volume", "save", "db").checkOutput(0)

	view := l.getVolume("db")
	for checked := 0; checked < versions; {
		last := view.Volume.Version
		wait.For(t, "a periodic version", func() bool {
			view = l.getVolume("db")
			return view.Volume.Version > last
		})
		pull := l.runCLI("volume", "pull", "db", "pulled", "--version", strconv.FormatUint(view.Volume.Version, 10))
		if pull.code != 0 && l.getVolume("db").Volume.Version > view.Volume.Version {
			continue // a newer version has replaced the files
		}
		pull.checkOutput(0)
		const check = `cd pulled; /usr/bin/python3 -c "$0"; git -C repo fsck --strict --no-dangling; git -C repo log --oneline >/dev/null`
		l.runProgram("", "sh", "-ec", check, databaseChecker).checkOutput(0, "ok 0 True\n")
		l.Must(os.RemoveAll(filepath.Join(l.dir, "pulled")))
		checked++
		t.Logf("version %d is intact (%d of %d)", view.Volume.Version, checked, versions)
	}

	isFullRun := versions >= 100
	if isFullRun {
		l.waitForOldestProtectedVersion(t, "db")
	}
	view = l.getVolume("db")
	l.agentNamed(view.NodeName).KillHost()
	lostAt := time.Now()
	l.WaitForJob("writer", "a requeue", func(v *pb.JobView) bool { return v.Job.State == pb.JobState_JOB_STATE_PENDING })
	l.runCLI("volume", "recover", "db", "--yes").checkOutput(0)
	if recovered := l.getVolume("db").Volume.Version; recovered < view.ProtectedVersion {
		t.Errorf("the volume continues with version %d, want at least %d, which had its copies", recovered, view.ProtectedVersion)
	}
	l.WaitForJob("writer", "a second attempt", func(v *pb.JobView) bool { return v.Job.Epoch > 1 })
	var at float64
	wait.For(t, "the second attempt to open the database", func() bool {
		log := l.runCLI("logs", "writer").stdout
		fields := strings.Fields(log[max(strings.LastIndex(log, "continuing after"), 0):])
		if len(fields) > 4 {
			at, _ = strconv.ParseFloat(fields[4], 64)
		}
		return at > 0
	})
	lost := lostAt.Sub(time.UnixMilli(int64(at * 1000)))
	t.Logf("%d versions are intact; the last %s of work are lost", versions, lost)
	if isFullRun && lost > lossInterval { // only make e2e-volumes has the machine to itself
		t.Errorf("the loss exceeds the interval of %s", lossInterval)
	}
}

// lossInterval is much longer than the time to store and copy a version.
const lossInterval = 15 * time.Second

// waitForOldestProtectedVersion changes the interval, and waits for the worst time to lose the node:
// just before a version gets its copies.
func (l *laptop) waitForOldestProtectedVersion(t *testing.T, name string) {
	l.runCLI("volume", "save", name, "--every", lossInterval.String()).checkOutput(0)
	age := func(view *pb.VolumeView) time.Duration { return time.Since(time.UnixMilli(view.ProtectedMs)) }
	var oldest time.Duration
	for range 3 {
		last := l.getVolume(name).ProtectedVersion
		wait.For(t, "the copies of a periodic version", func() bool {
			view := l.getVolume(name)
			if view.ProtectedVersion == last {
				oldest = age(view)
			}
			return view.ProtectedVersion > last
		})
		t.Logf("version %d was %s old when the next version got its copies", last, oldest)
	}
	wait.For(t, "the end of the interval", func() bool { return age(l.getVolume(name)) >= oldest-time.Second })
}

func TestTaskSavesItsVolumeAndUserReturnsToThatVersion(t *testing.T) {
	l := startLaptop(t, 2)
	l.runCLI("volume", "create", "db").checkOutput(0)
	l.runCLI("volume", "create", "other").checkOutput(0)
	const script = `echo draft >thesis; head -c 12M /dev/urandom >table; "$LLMOS_PROGRAM" volume save db
"$LLMOS_PROGRAM" volume save other || echo denied; rm thesis; head -c 12M /dev/urandom >table; echo done >log`
	l.runInVolume(script, "--follow").checkOutput(0, "is stored as version 1", "does not mount the volume", "denied")
	l.waitForVolume("db", pb.VolumeStatus_VOLUME_STATUS_IDLE)
	l.runCLI("volume", "ls", "db").checkOutput(0, "history, expires in")
	l.runCLI("volume", "pull", "db", "--version", "1", "earlier").checkOutput(0)
	l.runProgram("", "cat", "earlier/thesis").checkOutput(0, "draft\n")
	l.runCLI("volume", "recover", "db", "--version", "1", "--yes").checkOutput(0)
	l.runInVolume("grep -rs . thesis log || true", "--follow").checkOutput(0, "thesis:draft", "!done")
	l.runCLI("volume", "pull", "db", "--version", "2", "later").checkOutput(0)
	l.runProgram("", "cat", "later/log").checkOutput(0, "done\n")

	l.runCLI("drain", l.Agents[0].Name).checkOutput(0)
	l.runInVolume(`date >log; "$LLMOS_PROGRAM" volume save db`, "--follow").checkOutput(6, "stored on only one node", "drained")
}

func TestFilesOfCrashedHostDoNotReplaceCleanVersion(t *testing.T) {
	if testing.Short() {
		t.Skip("the test restarts a host")
	}
	l := startLaptop(t, 1)
	l.runCLI("volume", "create", "db").checkOutput(0)
	l.runInVolume("head -c 20M /dev/urandom >table", "--follow").checkOutput(0)
	l.runInVolume("[ $LLMOS_EPOCH != 1 ] || { : >table; echo started; sleep 600; }; head -c 20M /dev/urandom >next", "--name", "second").
		checkOutput(0)
	l.WaitForLog("second", "started")
	l.Agents[0].KillHost()
	l.Must(l.Agents[0].StartAfterReboot())
	l.runCLI("wait", "second").checkOutput(0)
	l.runCLI("logs", "second").checkOutput(0, "a crash of its host", "llmos volume pull db --version 1")
	l.runCLI("volume", "pull", "db", "newest").checkOutput(0)
	l.runCLI("volume", "ls", "db").checkOutput(0, "last clean version before a crash")
	l.runCLI("volume", "pull", "db", "--version", "1", "clean").checkOutput(0)
	l.runProgram("", "wc", "-c", "newest/table", "clean/table").checkOutput(0, " 0 newest/table", "20971520 clean/table")
}

func TestDirectoryRepairsDamagedOnlyCopy(t *testing.T) {
	l := startLaptop(t, 1)
	l.runCLI("volume", "create", "db").checkOutput(0)
	l.runInVolume("{ echo first-line; head -c 2M /dev/urandom; } >table", "--follow").checkOutput(0)
	l.runCLI("volume", "pull", "db", "before").checkOutput(0)
	const damage = `printf damaged | dd of="$(grep -rlF first-line "$0"/checkpoints)" bs=1 seek=100000 conv=notrunc`
	l.runProgram("", "sh", "-ec", damage, l.Agents[0].DataDir).checkOutput(0)
	wait.For(t, "an intact download", func() bool { return l.runCLI("volume", "pull", "db", "after").code == 0 })
	l.runProgram("", "cmp", "before/table", "after/table").checkOutput(0)
	l.runCLI("volume", "ls", "db").checkOutput(0, "idle", "!recover")
}

func TestFullWorkspaceEndsTheWriterAndKeepsItsShell(t *testing.T) {
	if testing.Short() {
		t.Skip("the limit is checked once a second")
	}
	l := startLaptop(t, 1)
	l.writeProjectFiles("main.py", "print('hello')\n")
	const download = `sh -c 'while head -c 1M /dev/urandom; do sleep 0.05; done' | cat >download || echo "the writer exited with $?"`
	l.runCLI("workspace", "dev", "--size", "4Mi", "--", "sh", "-c", download).checkOutput(0, "the writer exited with 143")
	l.WaitForOutput("exceeds its size limit", "volume", "ls", "dev")
	l.runCLI("workspace", "dev", "--", "sh", "-ec", "rm download; cat main.py").checkOutput(0, "exceeds its size limit", "hello")
	l.WaitForOutput("idle", "volume", "ls", "dev")
}

package laptop

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"llmos/test/harness/wait"
	"llmos/transport/dirtree"
)

// describeTree is a script that prints the names, modes and checksums in the working directory.
const describeTree = `export LC_ALL=C; find src -printf '%p %y %m %l\n' | sort; find src -type f | sort | xargs cksum`

// forEachSnapshotFormat runs test with projects that are large enough for the hash cache and for
// recycling. Each of the directories src/0 to src/9 has at least the file 0.
func forEachSnapshotFormat(t *testing.T, test func(*testing.T, *laptop)) {
	for name, files := range map[string]int{"plain": 20, "packed": 400} {
		t.Run(name, func(t *testing.T) {
			l := startLaptop(t, 1)
			if !dirtree.HasReliableChangeTimes(l.dir) {
				t.Skip("the file system has no reliable change times")
			}
			l.env = append(l.env, "XDG_CACHE_HOME="+t.TempDir())
			for i := range files {
				l.writeProjectFiles(fmt.Sprintf("src/%d/%d", i%10, i/10), strings.Repeat(fmt.Sprintf("%3d\n", i), 500_000/files))
			}
			l.writeProjectFiles("src/large", strings.Repeat("a", 600_000)) // has its own pack
			test(t, l)
		})
	}
}

// runAndCompare checks that a task starts with exactly the project's files, and then runs script in the
// task. It returns the directory src in the spare that the task leaves.
func (l *laptop) runAndCompare(name, script string) string {
	l.T.Helper()
	want := l.runProgram("", "sh", "-c", describeTree).checkOutput(0).stdout
	got := l.runCLI("run", "--name", name, "--follow", "--", "sh", "-ec", describeTree+"\n"+script).checkOutput(0).stdout
	if got != want {
		l.T.Fatalf("job %s has the files\n%s\nwant\n%s", name, got, want)
	}
	wait.For(l.T, "the retirement of the task", func() bool { return len(l.globOnAgent("tasks/*/code.index")) == 0 })
	spares := l.globOnAgent("environments/code-*/root/src")
	if len(spares) == 0 {
		l.T.Fatalf("job %s left no spare", name)
	}
	return spares[0]
}

func (l *laptop) globOnAgent(pattern string) []string {
	paths, _ := filepath.Glob(filepath.Join(l.Agents[0].DataDir, pattern))
	return paths
}

func TestEditThatKeepsSizeAndTimeIsUploaded(t *testing.T) {
	forEachSnapshotFormat(t, func(t *testing.T, l *laptop) {
		file := filepath.Join(l.dir, "src/large")
		for _, letter := range []string{"b", "c"} {
			l.writeProjectFiles("src/large", strings.Repeat(letter, 600_000))
			if err := os.Chtimes(file, time.Time{}, time.Unix(1e9, 0)); err != nil {
				t.Fatal(err)
			}
			// The CLI bypasses the cache for a file that has just changed, so only later runs use it.
			for run := range 3 {
				l.runAndCompare(fmt.Sprint(letter, run), "")
			}
		}
	})
}

func TestRecycledCodeMatchesTheSnapshot(t *testing.T) {
	forEachSnapshotFormat(t, func(t *testing.T, l *laptop) {
		// The descriptor keeps the file system from reusing the inode number, and does not open the file.
		spare := l.runAndCompare("first", "")
		large, err := os.OpenFile(spare+"/large", unix.O_PATH, 0)
		if err != nil {
			t.Fatal(err)
		}
		defer large.Close()
		l.runAndCompare("writer", `touch -r src/0/0 time; printf X 1<>src/0/0; touch -r time src/0/0
			echo more >>src/1/0; chmod 600 src/2/0; ln src/3/0 link; mv src/4 moved; ln -s ../moved src/4; touch src/5/new; chmod 700 src/6`)
		l.runProgram("", "sh", "-ec", "rm -r src/7 src/8 src/9/0; echo file >src/7; mkdir src/9/0; chmod 750 src/5").checkOutput(0)
		spare = l.runAndCompare("reader", "")
		before, _ := large.Stat()
		after, _ := os.Stat(spare + "/large")
		if !os.SameFile(before, after) {
			t.Error("an unchanged file was copied again, want it recycled")
		}
		pulled := t.TempDir()
		l.runCLI("pull", "writer", pulled).checkOutput(0)
		l.runProgram("", "find", pulled, "-type", "f").checkOutput(0, "src/1/0", "src/5/new", "moved/0", "!src/large", "!src/6/0")

		// This descriptor stands for a process that outlives the next task.
		leftover, err := os.OpenFile(spare+"/large", os.O_WRONLY, 0)
		if err != nil {
			t.Fatal(err)
		}
		defer leftover.Close()
		l.runAndCompare("leaker", "")
		if _, err := leftover.WriteString("late"); err != nil {
			t.Fatal(err)
		}
		l.runAndCompare("last", "")
	})
}

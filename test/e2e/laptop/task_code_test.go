package laptop

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"llmos/test/harness/wait"
)

// inShell runs a script in the shell job box. The function llmos is the task's own CLI.
func (l *laptop) inShell(script string) commandResult {
	l.T.Helper()
	return l.runCLI("exec", "-n", "box", "--", "sh", "-ec", `llmos() { "$LLMOS_PROGRAM" "$@"; }; `+script)
}

func TestJobGetsTheFilesOfItsSubmittingTask(t *testing.T) {
	l := startLaptop(t, 2)
	l.writeProjectFiles("show.sh", "grep -r '' . | sort\n", "rate", "first", "old", "x", "sub/rate", "nested",
		".gitignore", "*.log\n", "tracked.log", "x", "debug.log", "x")
	l.runProgram("", "sh", "-ec", "git init -q; git add -f tracked.log").checkOutput(0)
	l.runCLI("run", "--name", "box", "--may", "submit", "--checkpoint-path", "saves", "--save", "out=results", "--", "sleep", "600").checkOutput(0)
	wait.For(t, "the job to start", func() bool { return l.inShell("true").code == 0 })

	t.Run("an unchanged directory is not uploaded", func(*testing.T) {
		l.inShell(`mkdir -p out saves .jupyter; for f in out/model saves/step .jupyter/state .bash_history new.log; do echo x > $f; done
			llmos run --follow -- sh show.sh`).checkOutput(0, "./rate:first", "!uploaded", "!warning")
	})
	t.Run("changed, new and deleted files", func(*testing.T) {
		l.inShell(`echo later > rate; echo x > added; echo x > .settings; rm old; llmos run --follow -- sh show.sh`).
			checkOutput(0, "./rate:later", "./added:x", "./.settings:x", "./tracked.log:x", "ignored paths: .jupyter/, out/, saves/, .bash_history, new.log;",
				"!./old", "!./out/", "!./saves/", "!./new.log", "!./.jupyter", "!warning")
	})
	t.Run("a job file without a workdir", func(*testing.T) {
		l.inShell(`echo 'command: cat rate' > job.yaml; llmos run --follow job.yaml`).checkOutput(0, "later")
	})
	t.Run("a subdirectory has the ignore rules of its parents", func(*testing.T) {
		l.inShell(`cd sub; echo x > run.log; llmos run --follow -- grep -r '' .`).checkOutput(0, "./rate:nested", "!./run.log")
	})
	t.Run("a failed upload rejects the job", func(*testing.T) {
		l.inShell(`llmos run --follow --code-limit 10 -- cat rate`).checkOutput(7, "exceeds the limit")
		l.inShell(`llmos run --code upload --code-limit 10 -- cat rate`).checkOutput(7, "exceeds the limit")
	})
	t.Run("a pipeline can write files before it repeats a request", func(*testing.T) {
		const step = "llmos run --name step --request-id step -- cat rate"
		l.inShell(step+"; echo x > state; "+step).checkOutput(0, "step-1\nstep-1\n")
		l.inShell("echo third > rate; "+step).checkOutput(6, "was already used to submit a different job, step-1")
	})
}

func TestTaskAPIRejectsOutdatedCode(t *testing.T) {
	if _, err := exec.LookPath("curl"); err != nil {
		t.Skip("curl is not installed")
	}
	l := startLaptop(t, 1)
	l.writeProjectFiles("rate", "first", "old", "x")
	l.runCLI("run", "--name", "box", "--may", "submit", "--save", "out=results", "--", "sleep", "600").checkOutput(0)
	wait.For(t, "the job to start", func() bool { return l.inShell("true").code == 0 })
	// Each job has its own name, because the previous job can still be running.
	post := func(path, name, fields string) string {
		return `; curl -sS --unix-socket "$LLMOS_API" http://llmos` + path + ` -H 'Content-Type: application/yaml' ` +
			`-H 'Idempotency-Key: ` + name + `' --data-binary '{name: ` + name + `, command: cat rate` + fields + `}'`
	}
	submit := func(name string) string { return post("/v1/jobs", name, "") }
	rejection := func(file string) []string {
		return []string{`the job would run the code with which this task started, but \"` + file + `\" has changed`,
			"to submit the current files, run: $LLMOS_PROGRAM run FILE", "!job_id"}
	}
	l.inShell("mkdir -p out .cache; touch out/model .cache/x .bash_history"+submit("same")).checkOutput(0, "same-1", "!changed")
	l.inShell("mkdir new; touch new/file"+submit("added")).checkOutput(0, rejection("new/file")...)
	l.inShell("true"+submit("same")).checkOutput(0, "same-1")
	l.inShell("rm old"+submit("removed")).checkOutput(0, rejection("old")...)
	l.inShell("echo later > rate"+submit("edited")).checkOutput(0, rejection("rate")...)
	l.inShell("true"+post("/api/v1/jobs", "proxied", "")).checkOutput(0, rejection("rate")...)
	l.inShell("true"+post("/v1/jobs", "elsewhere", ", workdir: /")).checkOutput(0, "elsewhere-1")
}

func TestJobGetsTheDependenciesOfItsSubmittingTask(t *testing.T) {
	l := startPythonLaptop(t)
	l.writeProjectFiles("deps.txt", "a==1\n", "show.py", "import a, os\nprint('a is', a.VERSION, os.listdir(os.environ['LLMOS_ENV'] + '/marks'))\n")
	l.flags = append([]string{"shell", "--keep", "--name", "box"}, l.flags[2:]...)
	l.runJob("--requirements", "deps.txt", "--setup", `mkdir -p "${LLMOS_ENV}/marks/setup"`, "--", "true").checkOutput(0)
	l.inShell(`echo 'print("edited")' >> show.py; llmos run --follow -- python show.py`).checkOutput(0, "a is 1", "edited", "!installing", "!warning")
	l.inShell(`llmos run --follow -e SEED=1 -- python show.py`).checkOutput(0, "a is 1", "!installing")
	l.inShell(`llmos run --follow -e CFLAGS=-O0 -- python show.py`).checkOutput(0, "a is 1", "installing")
	l.inShell(`echo a==2 > deps.txt; llmos run --follow -- python show.py`).checkOutput(0, "a is 2 ['setup']", "installing the dependencies from deps.txt", "!warning")
	l.inShell(`llmos run --follow -- python show.py`).checkOutput(0, "a is 2", "!installing")
}

func TestFunctionGetsTheFilesOfItsSubmittingTask(t *testing.T) {
	cloudpickle := filepath.Join(os.Getenv("LLMOS_TEST_CLOUDPICKLE"), "cloudpickle")
	if _, err := os.Stat(cloudpickle); err != nil {
		t.Skip("cloudpickle is not installed; make test-all installs it")
	}
	l := startLaptop(t, 1)
	if err := os.CopyFS(filepath.Join(l.dir, "cloudpickle"), os.DirFS(cloudpickle)); err != nil {
		t.Fatal(err)
	}
	l.writeProjectFiles("model.py", "def rate(): return 'first'\n", "main.py", "import llmos, model\nprint('rate is', llmos.submit(model.rate).result())\n")
	l.runCLI("shell", "--keep", "--name", "box", "--", "true").checkOutput(0)
	l.inShell(`python3 main.py`).checkOutput(0, "rate is first", "!warning")
	l.inShell(`echo "def rate(): return 'second'" > model.py; python3 main.py`).checkOutput(0, "rate is second", "!warning")
}

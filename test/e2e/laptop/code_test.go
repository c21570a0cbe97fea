package laptop

import (
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

func TestUnsharedWorkdirIsUploaded(t *testing.T) {
	l := startLaptop(t, 2)
	l.writeProjectFiles("train.sh", "#!/bin/sh\necho first version; find . -type f | sort\n", "lib/util.txt", "code", ".gitignore", "*.log\n", "debug.log", "x",
		".llmosignore", "/data\n", "data/big", "x", ".env", "TOKEN=x", "venv/pyvenv.cfg", "")
	l.runCLI("plan", "--", "./train.sh").checkOutput(0, "would start now", "would upload the working directory", "(4 files,")
	l.runCLI("data", "ls", "--internal").checkOutput(0, "!code")
	l.runCLI("run", "--follow", "--name", "first", "-n", "2", "--", "./train.sh").
		checkOutput(0, "first version", "./lib/util.txt", "looks like credentials: .env", "!./.env", "not uploading ignored paths: data/, debug.log;", "!./debug.log", "!./data", "!pyvenv.cfg", "!.llmos-probe")
	l.runCLI("data", "ls").checkOutput(0, "!default/code/")
	l.runCLI("data", "ls", "--internal").checkOutput(0, "KIND", "default/code/")

	t.Run("omitted files create no snapshot", func(*testing.T) {
		l.writeProjectFiles("lib/__pycache__/util.pyc", "")
		l.runCLI("run", "--follow", "--", "./train.sh").checkOutput(0, "first version", "sent 0 bytes")
	})
	t.Run("a rerun uses the code as submitted", func(*testing.T) {
		l.writeProjectFiles("lib/util.txt", "code")
		l.runCLI("run", "--again", "first").checkOutput(0, "!have changed")
		l.writeProjectFiles("train.sh", "#!/bin/sh\necho second version\n")
		l.runCLI("run", "--follow", "--", "./train.sh").checkOutput(0, "second version", "sent 78") // the script, and 6 times of 8 bytes
		l.runCLI("run", "--follow", "--again", "first-1").checkOutput(0, "first version", "have changed")
	})
	t.Run("a job file needs a relative workdir", func(*testing.T) {
		l.writeProjectFiles("job.yaml", "command: [./train.sh]\nworkdir: .\n", "private.yaml", "command: ls\n", "absolute.yaml", "command: pwd\nworkdir: /usr\n")
		l.runCLI("run", "--follow", "job.yaml").checkOutput(0, "second version")
		l.runCLI("run", "--follow", "private.yaml").checkOutput(0, "!uploaded", "!train.sh")
		l.runCLI("run", "--follow", "absolute.yaml").checkOutput(0, "/usr", "!uploaded")
		l.runCLI("run", "--code", "upload", "absolute.yaml").checkOutput(2, "an absolute working directory is never uploaded")
	})
	t.Run("a child job inherits the code", func(*testing.T) {
		l.runCLI("run", "--follow", "--may", "submit", "--", "sh", "-c", `"$LLMOS_PROGRAM" run --follow -- ./train.sh`).checkOutput(0, "second version")
	})
	t.Run("a shell gets the code", func(*testing.T) {
		l.runCLI("shell", "--", "./train.sh").checkOutput(0, "second version")
	})
	t.Run("a large tree is rejected", func(*testing.T) {
		l.writeProjectFiles("weights/model.bin", strings.Repeat("x", 2<<20))
		l.runCLI("run", "--code-limit", "1Mi", "--", "true").checkOutput(7, "the largest paths are weights (2Mi)", "add the line /weights to the file .llmosignore")
	})
	t.Run("a home directory is not uploaded", func(*testing.T) {
		l.env = append(l.env, "HOME="+l.dir)
		l.runCLI("run", "--follow", "--", "ls").checkOutput(0, "does not upload your home directory", "!train.sh")
	})
}

func TestSharedWorkdirIsUsedInPlace(t *testing.T) {
	l := startLaptop(t, 1)
	l.env = []string{"PWD=" + l.dir}
	l.writeProjectFiles("requirements.txt", "no-such-package\n")
	l.runCLI("plan", "--", "true").checkOutput(0, "the nodes share the working directory")
	l.runCLI("run", "--follow", "--name", "here", "--", "pwd").checkOutput(0, l.dir+"\n", "!uploaded the", "!installing the dependencies from", "warning: not installing")
	l.runCLI("ps", "-o", "json", "here").checkOutput(0, "!task_platform", "!INPUT_USE")
	l.runCLI("pull", "here").checkOutput(2, "did not run in a copy of uploaded code")
	l.runCLI("run", "--follow", "--code", "upload", "--requirements", "none", "--", "ls").checkOutput(0, "uploaded", "requirements.txt", "!installing")
	if entries, _ := os.ReadDir(l.dir); len(entries) != 1 {
		t.Errorf("the directory contains %v, want only requirements.txt", entries)
	}
}

func TestPullDownloadsOnlyTheFilesThatAJobWrote(t *testing.T) {
	l := startLaptop(t, 1)
	l.writeProjectFiles("same.txt", "same", "notes.txt", "before\n", "lib/same.txt", "same")
	l.runCLI("run", "--wait", "--name", "writer", "--", "sh", "-c",
		"mkdir out .cache; echo result > out/result.txt; echo x > .cache/x; echo after >> notes.txt; mv lib moved; ln -s /etc/passwd link; exit 3").checkOutput(3)
	l.runCLI("pull", "writer").checkOutput(0, "writer-1")
	got := strings.Fields(l.runProgram("", "find", "writer-1", "!", "-type", "d").stdout)
	want := []string{"writer-1/link", "writer-1/moved/same.txt", "writer-1/notes.txt", "writer-1/out/result.txt"}
	if slices.Sort(got); !slices.Equal(got, want) {
		t.Errorf("llmos pull wrote %v, want %v", got, want)
	}
	l.runCLI("pull", "writer", l.dir).checkOutput(6, "is not empty")
	l.runCLI("pull", "--force", "writer", l.dir).checkOutput(0)
	if notes, _ := os.ReadFile(filepath.Join(l.dir, "notes.txt")); string(notes) != "before\nafter\n" {
		t.Errorf("notes.txt = %q after llmos pull --force, want %q", notes, "before\nafter\n")
	}
	l.runCLI("run", "--wait", "--name", "reader", "--", "cat", "same.txt").checkOutput(0)
	l.runCLI("pull", "reader").checkOutput(3, "has no files")
}

func TestUploadedJobRecordsGitState(t *testing.T) {
	if _, err := exec.LookPath("git"); err != nil {
		t.Skip("git is not installed")
	}
	l := startLaptop(t, 1)
	l.writeProjectFiles("a.txt", "a")
	commit := l.runProgram("", "sh", "-c", "git init -q && git add . && git -c user.name=test -c user.email=test@example.com commit -qm first && git rev-parse HEAD").checkOutput(0).stdout
	for _, dirty := range []string{"false", "true"} {
		l.runCLI("run", "--follow", "--name", "git", "--", "ls", "-a").checkOutput(0, "a.txt", "!.git")
		labels := strings.ReplaceAll(l.runCLI("ps", "-o", "json", "git").stdout, " ", "")
		if want := `"git-commit":"` + strings.TrimSpace(commit) + `","git-dirty":"` + dirty + `"`; !strings.Contains(labels, want) {
			t.Errorf("llmos ps lacks the labels %s, want them on the job: %s", want, labels)
		}
		l.writeProjectFiles("a.txt", "changed")
	}
}

func TestUploadHasGitsFilesWithoutOwnSecrets(t *testing.T) {
	if _, err := exec.LookPath("git"); err != nil {
		t.Skip("git is not installed")
	}
	l := startLaptop(t, 1)
	l.writeProjectFiles(".gitignore", "data/\n", ".llmosignore", "!data/vocab.json\n", "data/tracked.json", "", "data/vocab.json", "", "data/big.bin", "",
		"hello.key", l.runCLI("key", "create", "--name", "hello", "--queue", "default", "--quiet").checkOutput(0).stdout,
		"ci.token", l.runCLI("token", "create", "--for", "ci", "--role", "member", "--queue", "default", "--quiet").checkOutput(0).stdout)
	l.runProgram("", "sh", "-c", "git init -q && git add --force data/tracked.json && mkdir data/run && ln -s data/run best").checkOutput(0)
	l.runCLI("run", "--follow", "--", "find", ".").checkOutput(0, "./data/tracked.json", "./data/vocab.json", "!./data/big.bin", "!./hello.key", "!./ci.token", "!./best",
		"looks like credentials: ci.token, hello.key", "to upload best, add the line !/data/run to .llmosignore")
}

func TestRepositoryIgnoreFileAppliesToSubdirectory(t *testing.T) {
	if _, err := exec.LookPath("git"); err != nil {
		t.Skip("git is not installed")
	}
	l := startLaptop(t, 1)
	l.writeProjectFiles(".llmosignore", "*.ckpt\n/sub/data\n", "sub/train.py", "", "sub/old.ckpt", "", "sub/data/rows", "")
	l.runProgram("", "git", "init", "-q").checkOutput(0)
	l.runCLI("run", "--follow", "--workdir", "sub", "--", "find", ".").checkOutput(0, "./train.py", "!./old.ckpt", "!rows")
}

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
	l := start(t, 2)
	l.write("train.sh", "#!/bin/sh\necho first version; find . -type f | sort\n", "lib/util.txt", "code", ".gitignore", "*.log\n", "debug.log", "x",
		".llmosignore", "/data\n", "data/big", "x", ".env", "TOKEN=x", "venv/pyvenv.cfg", "")
	l.llmos("plan", "--", "./train.sh").expect(0, "would start now", "would upload the working directory", "(4 files,")
	l.llmos("data", "ls").expect(0, "!code")
	l.llmos("run", "--follow", "--name", "first", "-n", "2", "--", "./train.sh").
		expect(0, "first version", "./lib/util.txt", "looks like credentials: .env", "!./.env", "!debug.log", "!./data", "!pyvenv.cfg", "!.llmos-probe")

	t.Run("a rerun uses the code as submitted", func(*testing.T) {
		l.write("train.sh", "#!/bin/sh\necho second version\n")
		l.llmos("run", "--follow", "--", "./train.sh").expect(0, "second version", "sent 30")
		l.llmos("run", "--follow", "--again", "first").expect(0, "first version")
	})
	t.Run("a job file needs a relative workdir", func(*testing.T) {
		l.write("job.yaml", "command: [./train.sh]\nworkdir: .\n", "private.yaml", "command: ls\n", "absolute.yaml", "command: pwd\nworkdir: /usr\n")
		l.llmos("run", "--follow", "job.yaml").expect(0, "second version")
		l.llmos("run", "--follow", "private.yaml").expect(0, "!uploaded", "!train.sh")
		l.llmos("run", "--follow", "absolute.yaml").expect(0, "/usr", "!uploaded")
		l.llmos("run", "--code", "upload", "absolute.yaml").expect(2, "an absolute working directory is never uploaded")
	})
	t.Run("a child job inherits the code", func(*testing.T) {
		l.llmos("run", "--follow", "--may", "submit", "--", "sh", "-c", `"$LLMOS_PROGRAM" run --follow -- ./train.sh`).expect(0, "second version")
	})
	t.Run("a shell gets the code", func(*testing.T) {
		l.llmos("shell", "--", "./train.sh").expect(0, "second version")
	})
	t.Run("a large tree is rejected", func(*testing.T) {
		l.write("weights/model.bin", strings.Repeat("x", 2<<20))
		l.llmos("run", "--code-limit", "1Mi", "--", "true").expect(7, "the largest paths are weights (2Mi)", "add the line /weights to the file .llmosignore")
	})
	t.Run("a home directory is not uploaded", func(*testing.T) {
		l.env = append(l.env, "HOME="+l.dir)
		l.llmos("run", "--follow", "--", "ls").expect(0, "does not upload your home directory", "!train.sh")
	})
}

func TestSharedWorkdirIsUsedInPlace(t *testing.T) {
	l := start(t, 1)
	l.env = []string{"PWD=" + l.dir}
	l.write("requirements.txt", "no-such-package\n")
	l.llmos("plan", "--", "true").expect(0, "the nodes share the working directory")
	l.llmos("run", "--follow", "--name", "here", "--", "pwd").expect(0, l.dir+"\n", "!uploaded", "!installing")
	l.llmos("ps", "-o", "json", "here").expect(0, "!task_platform", "!INPUT_USE")
	l.llmos("pull", "here").expect(2, "did not run in a copy of uploaded code")
	l.llmos("run", "--follow", "--code", "upload", "--requirements", "none", "--", "ls").expect(0, "uploaded", "requirements.txt", "!installing")
	if entries, _ := os.ReadDir(l.dir); len(entries) != 1 {
		t.Errorf("the directory contains %v, want only requirements.txt", entries)
	}
}

func TestPullDownloadsOnlyTheFilesThatAJobWrote(t *testing.T) {
	l := start(t, 1)
	l.write("same.txt", "same", "notes.txt", "before\n", "lib/same.txt", "same")
	l.llmos("run", "--wait", "--name", "writer", "--", "sh", "-c",
		"mkdir out .cache; echo result > out/result.txt; echo x > .cache/x; echo after >> notes.txt; mv lib moved; ln -s /etc/passwd link; exit 3").expect(3)
	l.llmos("pull", "writer").expect(0, "writer-1")
	got := strings.Fields(l.run("", "find", "writer-1", "!", "-type", "d").stdout)
	if slices.Sort(got); !slices.Equal(got, []string{"writer-1/moved/same.txt", "writer-1/notes.txt", "writer-1/out/result.txt"}) {
		t.Errorf("pulled %v", got)
	}
	l.llmos("pull", "writer", l.dir).expect(6, "is not empty")
	l.llmos("pull", "--force", "writer", l.dir).expect(0)
	if notes, _ := os.ReadFile(filepath.Join(l.dir, "notes.txt")); string(notes) != "before\nafter\n" {
		t.Errorf("notes.txt = %q after the pull", notes)
	}
	l.llmos("run", "--wait", "--name", "reader", "--", "cat", "same.txt").expect(0)
	l.llmos("pull", "reader").expect(3, "has no files")
}

func TestUploadedJobRecordsGitState(t *testing.T) {
	if _, err := exec.LookPath("git"); err != nil {
		t.Skip("git is not installed")
	}
	l := start(t, 1)
	l.write("a.txt", "a")
	commit := l.run("", "sh", "-c", "git init -q && git add . && git -c user.name=test -c user.email=test@example.com commit -qm first && git rev-parse HEAD").expect(0).stdout
	for _, dirty := range []string{"false", "true"} {
		l.llmos("run", "--follow", "--name", "git", "--", "ls", "-a").expect(0, "a.txt", "!.git")
		labels := strings.ReplaceAll(l.llmos("ps", "-o", "json", "git").stdout, " ", "")
		if want := `"git-commit":"` + strings.TrimSpace(commit) + `","git-dirty":"` + dirty + `"`; !strings.Contains(labels, want) {
			t.Errorf("the job lacks the labels %s: %s", want, labels)
		}
		l.write("a.txt", "changed")
	}
}

func TestUploadHasGitsFilesWithoutOwnSecrets(t *testing.T) {
	if _, err := exec.LookPath("git"); err != nil {
		t.Skip("git is not installed")
	}
	l := start(t, 1)
	l.write(".gitignore", "data/\n", ".llmosignore", "!data/vocab.json\n", "data/tracked.json", "", "data/vocab.json", "", "data/big.bin", "",
		"hello.key", l.llmos("key", "create", "--name", "hello", "--queue", "default", "--quiet").expect(0).stdout,
		"ci.token", l.llmos("token", "create", "--for", "ci", "--role", "member", "--queue", "default", "--quiet").expect(0).stdout)
	l.run("", "sh", "-c", "git init -q && git add --force data/tracked.json && mkdir data/run && ln -s data/run best").expect(0)
	l.llmos("run", "--follow", "--", "find", ".").expect(0, "./data/tracked.json", "./data/vocab.json", "!big.bin", "!./hello.key", "!./ci.token", "!./best",
		"looks like credentials: ci.token, hello.key", "to upload best, add the line !/data/run to .llmosignore")
}

package laptop

import (
	"bufio"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"llmos/test/harness/rig/oldkernel"
)

// agentOnOverlayScript is a script that runs an agent whose data directory is on an overlay, as in
// a container. Such a file system cannot hold another overlay.
const agentOnOverlayScript = `set -e; mkdir -p "$4.lower" "$4.upper" "$4.work" "$4"
mount -t overlay overlay -o "lowerdir=$4.lower,upperdir=$4.upper,workdir=$4.work" "$4"; exec "$@"`

func TestTasksChangeOnlyTheirOwnEnvironment(t *testing.T) {
	if os.Geteuid() != 0 || exec.Command("unshare", "--mount", "setpriv", "--bounding-set", "-sys_admin", "true").Run() != nil {
		t.Skip("the test needs root, mount namespaces and setpriv")
	}
	for name, c := range map[string]struct {
		prefix         []string
		fixed, overlay bool
	}{
		"overlay":                  {nil, true, true},
		"without Landlock":         {[]string{os.Args[0], oldkernel.Subcommand, oldkernel.NoLandlock.Name}, true, true},
		"without overlays":         {[]string{"unshare", "--mount", "sh", "-c", agentOnOverlayScript, "sh"}, true, false},
		"without mount namespaces": {[]string{"setpriv", "--bounding-set", "-sys_admin"}, false, false},
	} {
		t.Run(name, func(t *testing.T) {
			l := startPythonLaptop(t, c.prefix...)
			l.writePackage(".", "app", "a==1")
			l.writeProjectFiles("src/app_built.py", "raise SystemExit('built on the laptop')", "show.py", "import a, app, app_built, sys\nprint('a is', a.VERSION, app.VALUE, 'in', sys.prefix)\n")
			// The NUL byte makes the file binary, like a compiled program that contains its own
			// path.
			l.flags = append(l.flags, "--setup", `printf '%s\0' "$LLMOS_ENV" > "$LLMOS_ENV/compiled"`)
			out := l.runJob("-n", "2", "--", "sh", "-ec", `[ $RANK = 0 ] || pip install -q a==2; python show.py; test -d "$(tr -d '\0' < "$LLMOS_ENV/compiled")" && echo path is valid || true`).
				checkOutput(0, "[0] a is 1 first", "[1] a is 2 first").stdout
			if strings.Contains(out, "in /run/llmos/env/venv") != c.fixed || strings.Contains(out, "path is valid") != c.fixed {
				t.Errorf("the environment has the fixed path: %v, want %v:\n%s", !c.fixed, c.fixed, out)
			}
			l.writeProjectFiles("src/app.py", "VALUE = 'second'")
			l.runJob("--", "python", "show.py").checkOutput(0, "a is 1 second", "!installing")
			l.runJob("--", "python", "-v", "-c", "import a").checkOutput(0, "/a.cpython-", "!# created")
			l.runJob("--", "no-such-program").checkOutput(127, "was not found")
			if copies, _ := filepath.Glob(l.Agents[0].DataDir + "/environments/*/root"); (len(copies) == 1) != c.overlay {
				t.Errorf("the node has the shared copies %v, want one: %v", copies, c.overlay)
			}
		})
	}
}

func TestEnvironmentSurvivesAgentRestartAndCountsTowardDiskLimit(t *testing.T) {
	l := startPythonLaptop(t)
	l.writeProjectFiles("requirements.txt", "a==1")
	l.flags = append(l.flags, "--code", "upload")
	long := l.Command(l.Ctx, append(slices.Clone(l.flags), "--name", "long", "--", "sh", "-c", "echo started; sleep 600")...)
	long.Dir = l.dir
	out, err := long.StdoutPipe()
	if err = errors.Join(err, long.Start()); err != nil {
		t.Fatal(err)
	}
	defer func() { _ = long.Process.Kill(); _ = long.Wait() }()
	if _, err := bufio.NewReader(out).ReadString('\n'); err != nil {
		t.Fatalf("reading the job's first output line failed with %v, want the line started", err)
	}
	agent := l.Agents[0]
	agent.Kill()
	if err := agent.Start(); err != nil {
		t.Fatalf("cannot restart the agent: %v", err)
	}
	l.runJob("--", "true").checkOutput(0, "!installing")
	l.runCLI("exec", "long", "--", "python", "-c", "import a; print('a is', a.VERSION)").checkOutput(0, "a is 1")
	l.runCLI("stop", "long").checkOutput(0)
	if copies, _ := filepath.Glob(agent.DataDir + "/environments/*/root"); len(copies) > 0 {
		if r := l.runJob("--disk", "1Mi", "--", "sh", "-c", `head -c 3000000 /dev/zero > "$LLMOS_ENV/big"; sleep 600`); !strings.Contains(r.stderr, "exceeded its disk limit") {
			t.Errorf("llmos run printed %q, want an error that the task exceeded its disk limit", r.stderr)
		}
	}
}

func TestEditablePackageFollowsTheWorkingDirectory(t *testing.T) {
	l := startPythonLaptop(t)
	l.writePackage("lib", "lib", "")
	l.writePackage("app", "app", "")
	l.writeProjectFiles("app/requirements.txt", "-e .\n-e ../lib\n", "app/show.py", "import app, lib, os\nprint(app.VALUE, lib.VALUE, os.path.samefile(app.__file__, 'src/app.py'))\n")
	l.dir = filepath.Join(l.dir, "app")
	l.flags = append(l.flags, "--requirements", "requirements.txt")
	l.runJob("--may", "submit", "--", "sh", "-c", `"$LLMOS_PROGRAM" run --follow -- python show.py`).checkOutput(0, "uploaded ../lib from", "first first True")
	l.runJob("--checkpoint-path", "out", "--", "python", "show.py").checkOutput(0, "first first True")
	l.env = []string{"PWD=" + l.dir} // the nodes now share the directory
	l.writeProjectFiles("src/app.py", "VALUE = 'shared'")
	l.runJob("--", "python", "show.py").checkOutput(0, "shared first True", "!installing", "!uploaded the working directory")
}

package laptop

import (
	"archive/tar"
	"bufio"
	"bytes"
	"compress/gzip"
	"errors"
	"net/http"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"

	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
	"llmos/test/harness/wait"
)

// compilerBackend is the build backend of a package that stands for a compiled extension. The module
// kernels prints what the build has seen, and an ID that differs in every compilation.
const compilerBackend = `import importlib.metadata, os, subprocess, sys, uuid, zipfile
try:
    from a import VERSION
except ImportError:
    VERSION = "none"
def find_optional_packages():
    child = subprocess.run([sys.executable, "-c", "import importlib.util as u; exit(u.find_spec('d') is None)"])
    return "d=%s e=%s" % (child.returncode == 0, any(True for _ in importlib.metadata.distributions(name="E")))
def build_wheel(directory, *_, **__):
    facts = "arch=%s mode=%s a=%s source=SOURCE id=%s" % (os.environ.get("TORCH_CUDA_ARCH_LIST"), os.environ.get("KERNEL_MODE"), VERSION, uuid.uuid4())
    facts = "%s %s" % (find_optional_packages(), facts)
    with zipfile.ZipFile(os.path.join(directory, "kernels-1-py3-none-any.whl"), "w") as z:
        z.writestr("kernels.py", "print(%r)" % facts)
        z.writestr("kernels-1.dist-info/METADATA", "Metadata-Version: 2.1\nName: kernels\nVersion: 1\n")
        z.writestr("kernels-1.dist-info/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n")
        z.writestr("kernels-1.dist-info/RECORD", "")
    return "kernels-1-py3-none-any.whl"
`

// publishKernels adds the source archive of the package kernels to the index. source labels the archive.
func (p *pythonLaptop) publishKernels(source, buildRequirements string) {
	p.T.Helper()
	p.publishSource("backend.py", strings.Replace(compilerBackend, "SOURCE", source, 1),
		"pyproject.toml", "[build-system]\nrequires = ["+buildRequirements+"]\nbuild-backend = 'backend'\nbackend-path = ['.']\n")
}

// publishSource adds a source archive of kernels to the index, from pairs of a name and a content.
func (p *pythonLaptop) publishSource(pairs ...string) {
	p.T.Helper()
	var archive bytes.Buffer
	compressor := gzip.NewWriter(&archive)
	w := tar.NewWriter(compressor)
	var err error
	for pair := range slices.Chunk(pairs, 2) {
		name, text := pair[0], pair[1]
		err = errors.Join(err, w.WriteHeader(&tar.Header{Name: "kernels-1/" + name, Mode: 0o644, Size: int64(len(text))}))
		_, _ = w.Write([]byte(text)) // Close reports the error
	}
	if err := errors.Join(err, w.Close(), compressor.Close()); err != nil {
		p.T.Fatal(err)
	}
	writeFiles(p.T, strings.TrimPrefix(p.index, "file://"), "kernels/kernels-1.tar.gz", archive.String(),
		"kernels/index.html", `<!DOCTYPE html><a href="kernels-1.tar.gz">kernels-1.tar.gz</a>`)
}

// runKernels runs a job with the given requirements, checks the module's output, and returns its ID.
func (p *pythonLaptop) runKernels(requirements, want string, flags ...string) (id string) {
	p.T.Helper()
	p.writeProjectFiles("requirements.txt", strings.ReplaceAll(requirements, " ", "\n"))
	out := p.runJob(slices.Concat(flags, []string{"--", "python", "-m", "kernels"})...).checkOutput(0, want, " id=").stdout
	_, id, _ = strings.Cut(out, " id=")
	id, _, _ = strings.Cut(id, "\n")
	return id
}

// skipUnlessFullSuite skips a test that is too slow for every run.
func skipUnlessFullSuite(t *testing.T) {
	t.Helper()
	if os.Getenv("LLMOS_TEST_PREFILLED") == "" {
		t.Skip("make e2e-laptop runs this test")
	}
}

// forEachInstaller runs a test with uv, and in the full suite also with pip. install is the command for a
// setup script.
func forEachInstaller(t *testing.T, test func(l *pythonLaptop, install string)) {
	t.Run("uv", func(t *testing.T) { test(startPythonLaptop(t), "uv pip install") })
	t.Run("pip", func(t *testing.T) {
		skipUnlessFullSuite(t)
		test(startPythonLaptop(t), "pip install")
	})
}

func TestWheelMatchesItsVariablesAndSource(t *testing.T) {
	forEachInstaller(t, func(l *pythonLaptop, install string) {
		if install == "pip install" {
			l.flags = append(l.flags, "-e", "PIP_PREFER_BINARY=1") // uv lacks the setting
		}
		l.publishKernels("first", "'a==1'")
		first := l.runKernels("kernels", "arch=8.0 mode=None a=1", "-e", "TORCH_CUDA_ARCH_LIST=8.0")
		l.runKernels("kernels", "arch=9.0 mode=None", "-e", "TORCH_CUDA_ARCH_LIST=9.0")
		l.runKernels("kernels", "arch=9.0 mode=fast", "-e", "TORCH_CUDA_ARCH_LIST=9.0", "-e", "KERNEL_MODE=fast")
		l.runKernels("kernels b", "id="+first, "-e", "TORCH_CUDA_ARCH_LIST=8.0", "-e", "LEARNING_RATE=1")
		l.publishKernels("second", "'a==1'")
		l.runKernels("kernels c", "source=second", "-e", "TORCH_CUDA_ARCH_LIST=8.0")
	})
}

func TestWheelMatchesThePackagesOfItsBuild(t *testing.T) {
	skipUnlessFullSuite(t)
	forEachInstaller(t, func(l *pythonLaptop, install string) {
		l.publishKernels("first", "")
		const script = "sh install.sh"
		install += " --no-build-isolation kernels"
		l.writeProjectFiles("install.sh", install)
		l.runKernels("b==1", "a=none", "--setup", script)
		first := l.runKernels("a==1 b==1", "a=1", "--setup", script)
		l.runKernels("a==2 b==1", "a=2", "--setup", script)
		l.runKernels("a==1 b==2 c", "id="+first, "--setup", script)
		l.writeProjectFiles("install.sh", "KERNEL_MODE=fast "+install)
		l.runKernels("a==1", "mode=fast", "--setup", script)
	})
}

func TestWheelOfAProjectMatchesItsBuildRequirements(t *testing.T) {
	skipUnlessFullSuite(t)
	l := startPythonLaptop(t)
	l.publishKernels("first", "'a'")
	run := func(dependencies, settings, want string) (id string) {
		l.writeProjectFiles("pyproject.toml", "[project]\nname = 'app'\nversion = '1'\nrequires-python = '>=3.8'\ndependencies = ['kernels', "+dependencies+"]\n[tool.uv]\n"+settings)
		return l.runKernels("", want)
	}
	first := run("'b'", "build-constraint-dependencies = ['a==1']", "a=1")
	run("'b'", "build-constraint-dependencies = ['a==2']", "a=2")
	run("'c'", "build-constraint-dependencies = ['a==1']", "id="+first)
}

func TestDisabledCacheCompilesAgain(t *testing.T) {
	skipUnlessFullSuite(t)
	l := startPythonLaptop(t)
	l.publishKernels("first", "")
	first := l.runKernels("kernels", "a=none")
	second := l.runKernels("kernels", "!id="+first, "-e", "PIP_NO_CACHE_DIR=1")
	l.runKernels("b", "!id="+second, "--setup", "uv pip install --no-cache kernels")
}

func TestWheelIsReusedOnAnotherNode(t *testing.T) {
	skipUnlessFullSuite(t)
	l := startPythonLaptop(t)
	l.laptop = startLaptop(t, 2)
	l.publishKernels("first", "")
	first := l.runKernels("kernels", "arch=None", "--where", "node=agent1")
	l.runKernels("b kernels", "arch=9.0", "--where", "node=agent2", "-e", "TORCH_CUDA_ARCH_LIST=9.0")
	l.runKernels("c kernels", "id="+first, "--where", "node=agent2")
}

func TestWheelMatchesThePackagesThatItsBuildLookedFor(t *testing.T) {
	skipUnlessFullSuite(t)
	forEachInstaller(t, func(l *pythonLaptop, install string) {
		l.publishKernels("first", "")
		const script = "sh install.sh"
		install += " --no-build-isolation kernels"
		l.writeProjectFiles("install.sh", install)
		l.runKernels("d", "d=True e=False", "--setup", script)
		l.runKernels("b", "d=False e=False", "--setup", script)
		l.writeProjectFiles("install.sh", `cd "$LLMOS_ENV"/lib/*/site-packages; mkdir e-1.dist-info; printf 'Name: e\nVersion: 1\n' > e-1.dist-info/METADATA; `+install)
		l.runKernels("b", "d=False e=True", "--setup", script)
	})
}

func TestJobSharesARunningBuildOnlyIfTheUsedVariablesMatch(t *testing.T) {
	for _, c := range []struct {
		variable        string
		isUsed          bool
		submission, log string
	}{
		{"KERNEL_MODE=fast", true, "installing the dependencies from requirements.txt in job", "mode=fast"},
		{"SEED=2", false, "!installing the dependencies from requirements.txt in job", "mode=None"},
	} {
		t.Run(c.variable, func(t *testing.T) {
			if !c.isUsed {
				skipUnlessFullSuite(t)
			}
			proceed := make(chan struct{})
			index := startPackageIndex(t, func(_ int32, r *http.Request) {
				select {
				case <-proceed:
				case <-r.Context().Done():
				}
			})
			l := startPythonLaptop(t)
			l.publishKernels("first", "")
			l.writeProjectFiles("requirements.txt", "kernels\n"+index.url+"/"+wheelName+"\n")
			command := []string{"--", "python", "-m", "kernels"}
			detached := slices.DeleteFunc(slices.Clone(l.flags), func(flag string) bool { return flag == "--follow" })
			l.runCLI(slices.Concat(detached, []string{"--name", "first"}, command)...).checkOutput(0, "installing")
			l.runCLI(slices.Concat(detached, command)...).checkOutput(0, "installing", "!waiting")
			l.runCLI(slices.Concat(detached, []string{"--name", "parallel", "-e", c.variable}, command)...).checkOutput(0, "installing", "!waiting")
			l.runCLI(slices.Concat(detached, []string{"-e", "LR=1"}, command)...).checkOutput(0, "installing", "!waiting")

			l.runCLI(slices.Concat(detached, []string{"--name", "fourth", "-e", "LR=3"}, command)...).checkOutput(0, "installing", "!waiting")

			// Only a submission that follows its job waits for the build.
			cmd := l.Command(l.Ctx, slices.Concat(l.flags, []string{"--name", "other", "-e", "LR=2", "-e", c.variable}, command)...)
			cmd.Dir, cmd.Env = l.dir, append(cmd.Env, l.env...)
			out, err := cmd.StdoutPipe()
			cmd.Stderr = cmd.Stdout
			if err = errors.Join(err, cmd.Start()); err != nil {
				t.Fatalf("cannot start llmos run: %v", err)
			}
			release := sync.OnceFunc(func() { close(proceed) })
			r := commandResult{t: t, command: "llmos run"}
			for lines := bufio.NewScanner(out); lines.Scan(); {
				r.stdout += lines.Text() + "\n"
				if strings.Contains(lines.Text(), "job env-") { // the submission has found the running build
					release()
				}
			}
			_ = cmd.Wait() // checkOutput checks the exit code
			r.code = cmd.ProcessState.ExitCode()
			r.checkOutput(0, "waiting for job", c.submission)
			first := l.runCLI("logs", "--follow", "first").checkOutput(0, "mode=None", "id=").stdout
			l.runCLI("logs", "--follow", "fourth").checkOutput(0, regexp.MustCompile(`id=\S+`).FindString(first))
			l.checkBuildReceivesWheels("fourth")
			l.runCLI("logs", "--follow", "other").checkOutput(0, c.log)
			l.runCLI("logs", "--follow", "parallel").checkOutput(0, c.log)
		})
	}
}

func TestBuildContinuesIfTheStoredWheelsAreUnreachable(t *testing.T) {
	l := startPythonLaptop(t)
	l.publishKernels("first", "")
	first := l.runKernels("kernels", "arch=None")
	l.Agents[0].KillHost()
	_, err := l.AddAgent(l.Ctx, 1)
	l.Must(err)
	api, err := l.Client()
	l.Must(err)
	defer api.Close()
	isReady := func(node string) bool {
		list, _ := api.ListNodes(l.Ctx, &pb.ListNodesRequest{Node: node})
		return len(list.GetNodes()) == 1 && list.Nodes[0].Node.State == pb.NodeState_NODE_STATE_READY
	}
	wait.For(t, "only agent2 to be ready", func() bool { return isReady("agent2") && !isReady("agent1") })
	l.runKernels("b kernels", "!id="+first, "--name", "second")
	l.checkBuildReceivesWheels("second")
}

func (l *laptop) checkBuildReceivesWheels(job string) {
	l.T.Helper()
	build := l.WaitForJob(job, "the job", func(*pb.JobView) bool { return true }).Job.Spec.After[0].Job
	l.WaitForJob(build, "a build with the wheels input", func(view *pb.JobView) bool {
		return slices.ContainsFunc(view.Job.Spec.Roles[0].Inputs, func(in *pb.InputSpec) bool { return in.Path == taskconventions.WheelsDir })
	})
}

func TestOwnersDoNotShareWheels(t *testing.T) {
	l := startPythonLaptop(t)
	l.publishKernels("first", "")
	cache := publicTempDir(t)
	if err := os.Chmod(cache, 0o777); err != nil {
		t.Fatal(err)
	}
	l.flags = append(l.flags, "-e", "XDG_CACHE_HOME="+cache)
	ann, bob := *l, *l
	ann.laptop = l.loginAs("ann", "default")
	bob.laptop = l.loginAs("bob", "default")
	first := ann.runKernels("kernels", "arch=None")
	list := ann.runCLI("data", "ls", "--internal", "-o", "json").checkOutput(0, "default/wheels-").stdout
	name := regexp.MustCompile(`default/wheels-\w+`).FindString(list)
	bob.runKernels("kernels", "!id="+first)

	// A version that another user has added to the artifact is not an input of the owner's next build.
	planted := t.TempDir()
	writeFiles(t, planted, "index.json", "[]", "planted", "")
	bob.runCLI("data", "push", planted, name).checkOutput(0)
	ann.runKernels("b kernels", "id="+first, "--setup", `cd "$LLMOS_INPUTS/.llmos-wheels"; test ! -e planted`)
}

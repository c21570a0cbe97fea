package laptop

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"errors"
	"slices"
	"strings"
	"testing"
)

// compilerBackend is the build backend of a package that stands for a compiled extension. The module
// kernels prints what the build has seen, and an ID that differs in every compilation.
const compilerBackend = `import os, uuid, zipfile
try:
    from a import VERSION
except ImportError:
    VERSION = "none"
def build_wheel(directory, *_, **__):
    facts = "arch=%s mode=%s a=%s source=SOURCE id=%s" % (os.environ.get("TORCH_CUDA_ARCH_LIST"), os.environ.get("KERNEL_MODE"), VERSION, uuid.uuid4())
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
	var archive bytes.Buffer
	compressor := gzip.NewWriter(&archive)
	w := tar.NewWriter(compressor)
	var err error
	for name, text := range map[string]string{
		"backend.py":     strings.Replace(compilerBackend, "SOURCE", source, 1),
		"pyproject.toml": "[build-system]\nrequires = [" + buildRequirements + "]\nbuild-backend = 'backend'\nbackend-path = ['.']\n",
	} {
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

// forEachInstaller runs a test with uv and with pip. install is the command for a setup script.
func forEachInstaller(t *testing.T, test func(l *pythonLaptop, install string)) {
	t.Run("uv", func(t *testing.T) { test(startPythonLaptop(t), "uv pip install") })
	t.Run("pip", func(t *testing.T) { test(startPythonLaptop(t), "pip install") })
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
	l := startPythonLaptop(t)
	l.publishKernels("first", "")
	first := l.runKernels("kernels", "a=none")
	second := l.runKernels("kernels", "!id="+first, "-e", "PIP_NO_CACHE_DIR=1")
	l.runKernels("b", "!id="+second, "--setup", "uv pip install --no-cache kernels")
}

func TestWheelIsReusedOnAnotherNode(t *testing.T) {
	l := startPythonLaptop(t)
	l.laptop = startLaptop(t, 2)
	l.publishKernels("first", "")
	first := l.runKernels("kernels", "arch=None", "--where", "node=agent1")
	l.runKernels("b kernels", "arch=9.0", "--where", "node=agent2", "-e", "TORCH_CUDA_ARCH_LIST=9.0")
	l.runKernels("c kernels", "id="+first, "--where", "node=agent2")
}

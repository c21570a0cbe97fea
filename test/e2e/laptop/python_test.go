package laptop

import (
	"archive/zip"
	"bytes"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"llmos/test/harness/rig/oldkernel"
)

// This file has a package index and a build backend for the tests that use real uv and pip without
// a network.

func TestMain(m *testing.M) {
	if len(os.Args) > 1 && os.Args[1] == oldkernel.Subcommand {
		os.Exit(oldkernel.Main(os.Args[2:]))
	}
	if len(os.Args) > 1 && os.Args[1] == roundTripSubcommand {
		if err := runRoundTripStep(os.Args[2:]); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		return
	}
	os.Exit(m.Run())
}

const wheelMetadata = "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n"

// zipFiles returns an archive with files from pairs of a name and a content.
func zipFiles(t *testing.T, pairs ...string) []byte {
	t.Helper()
	var archive bytes.Buffer
	w := zip.NewWriter(&archive)
	for i := 0; i < len(pairs); i += 2 {
		f, _ := w.Create(pairs[i])
		_, _ = f.Write([]byte(pairs[i+1]))
	}
	if err := w.Close(); err != nil {
		t.Fatal(err)
	}
	return archive.Bytes()
}

// installUV returns a directory with uv that every user can read.
func installUV(t *testing.T) (toolsDir string) {
	t.Helper()
	uv, err := filepath.Abs(filepath.Join(os.Getenv("LLMOS_TEST_UV"), "bin", "uv"))
	if _, statErr := os.Stat(uv); errors.Join(err, statErr) != nil {
		t.Skip("uv is not installed; make test-all installs it")
	}
	tools := publicTempDir(t)
	// Another process copies the file, so that no child of this process inherits it while it is
	// open for writing.
	if out, err := exec.Command("install", "-m", "755", uv, tools).CombinedOutput(); err != nil {
		t.Fatalf("cannot copy uv to a public directory: %v: %s", err, out)
	}
	return tools
}

// pythonLaptop is a laptop whose jobs install packages from a local index. The index has the
// packages a, b, c and d in the versions 1, 2 and 3. a also has the version 4rc1.
type pythonLaptop struct {
	*laptop
	tools string   // directory with uv
	index string   // URL
	flags []string // for llmos run
}

func startPythonLaptop(t *testing.T, agentPrefix ...string) *pythonLaptop {
	t.Helper()
	startPackageIndex(t, nil) // skips the test if Python is unusable
	p := &pythonLaptop{tools: installUV(t)}
	p.laptop = startLaptopWithPrefix(t, agentPrefix, 1)
	indexDir := publicTempDir(t)
	for name, versions := range map[string]string{"a": "1 2 3 4rc1", "b": "1 2 3", "c": "1 2 3", "d": "1 2 3"} {
		page := "<!DOCTYPE html>"
		for version := range strings.FieldsSeq(versions) {
			file, info := fmt.Sprintf("%s-%s-py3-none-any.whl", name, version), fmt.Sprintf("%s-%s.dist-info/", name, version)
			writeFiles(t, indexDir, name+"/"+file, string(zipFiles(t, name+".py", "VERSION = '"+version+"'\n", info+"WHEEL", wheelMetadata,
				info+"METADATA", fmt.Sprintf("Metadata-Version: 2.1\nName: %s\nVersion: %s\n", name, version),
				info+"RECORD", name+".py,,\n"+info+"WHEEL,,\n"+info+"METADATA,,\n"+info+"RECORD,,\n")))
			page += fmt.Sprintf(`<a href="%s">%[1]s</a>`, file)
		}
		writeFiles(t, indexDir, name+"/index.html", page)
	}
	p.index = "file://" + indexDir
	p.flags = []string{"run", "--follow", "-e", "PATH=" + p.tools + ":${PATH}", "-e", "PIP_INDEX_URL=" + p.index, "-e", "UV_PYTHON_DOWNLOADS=never"}
	return p
}

// runJob runs a job and returns its output.
func (p *pythonLaptop) runJob(args ...string) commandResult {
	p.T.Helper()
	return p.runCLI(slices.Concat(p.flags, args)...)
}

// listPackagesScript is a Python program that prints the installed packages.
const listPackagesScript = `import importlib.metadata as m; print("installed:", *sorted({d.name + "==" + d.version for d in m.distributions()}), end=";\n")`

// buildBackendScript is a build backend. The package's dependencies are in deps.list, and its
// module is in src. A build adds the module _built to the sources, as a compiled extension would.
const buildBackendScript = `import os, tomllib, zipfile
def build(directory, editable):
    name = tomllib.load(open("pyproject.toml", "rb"))["project"]["name"]
    info, wheel = f"{name}-1.dist-info/", f"{name}-1-py3-none-any.whl"
    files = {info + "METADATA": f"Metadata-Version: 2.1\nName: {name}\nVersion: 1\n" + "".join(f"Requires-Dist: {r}\n" for r in open("deps.list").read().split()),
             info + "WHEEL": "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n"}
    if editable:
        files[name + ".pth"] = os.path.abspath("src")
        open(f"src/{name}_built.py", "w").write("")
    else:
        files.update({f: open("src/" + f).read() for f in os.listdir("src") if f.endswith(".py")})
    files[info + "RECORD"] = "".join(f + ",,\n" for f in [*files, info + "RECORD"])
    with zipfile.ZipFile(os.path.join(directory, wheel), "w") as z:
        for f, text in files.items(): z.writestr(f, text)
    return wheel
def build_wheel(directory, *_, **__): return build(directory, False)
def build_editable(directory, *_, **__): return build(directory, True)
`

// writePackage creates a package that uses buildBackendScript in the directory dir.
func (p *pythonLaptop) writePackage(dir, name, dependencies string) {
	p.T.Helper()
	if exec.Command("/usr/bin/python3", "-c", "import tomllib").Run() != nil {
		p.T.Skip("the test's build backend needs Python 3.11")
	}
	p.writeProjectFiles(dir+"/pyproject.toml", "[build-system]\nrequires = []\nbuild-backend = 'backend'\nbackend-path = ['.']\n[project]\nname = '"+name+"'\nversion = '1'\ndynamic = ['dependencies']\n",
		dir+"/backend.py", buildBackendScript, dir+"/deps.list", dependencies, dir+"/src/"+name+".py", "VALUE = 'first'\n")
}

package laptop

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// noBuild is the expectation for a job that finds its environment.
const noBuild = "!installing the dependencies"

// publishProbe publishes the package kernels, which prints "probe=" and the value that a Python
// expression had during its build. files has pairs of a name and a content.
func (p *pythonLaptop) publishProbe(expression string, files ...string) {
	p.T.Helper()
	backend := strings.Replace(compilerBackend, "(find_optional_packages(), facts)", `("probe=%s;" % (`+expression+"), facts)", 1)
	project := "[build-system]\nrequires = []\nbuild-backend = 'backend'\nbackend-path = ['.']\n"
	p.publishSource(append(files, "backend.py", "import glob, pkgutil, site\n"+backend, "pyproject.toml", project)...)
}

func requirePrograms(t *testing.T, programs ...string) {
	t.Helper()
	for _, program := range programs {
		if _, err := exec.LookPath(program); err != nil {
			t.Skip(err)
		}
	}
}

func requireBundledSetuptools(t *testing.T) {
	t.Helper()
	if exec.Command("/usr/bin/python3", "-c", "import sys; exit(sys.version_info >= (3, 12))").Run() != nil {
		t.Skip("from Python 3.12, ensurepip does not install setuptools")
	}
}

func TestWheelMatchesVariablesWithComputedNames(t *testing.T) {
	for name, expression := range map[string]string{
		"python": `os.environ.get("gpu_arch".upper(), "")`,
		"copy":   `os.environ.copy().get("gpu_arch".upper(), "")`,
		"make":   `subprocess.getoutput("make -sf rules.mk")`,
		"cmake":  `subprocess.getoutput("cmake -P arch.cmake")`,
	} {
		t.Run(name, func(t *testing.T) {
			if name != "python" {
				skipUnlessFullSuite(t)
				requirePrograms(t, "make", "cmake")
			}
			forEachInstaller(t, func(l *pythonLaptop, install string) {
				if install == "pip install" {
					l.flags = append(l.flags, "-e", "PIP_PREFER_BINARY=1") // uv lacks the setting
				}
				// The exemption leaves only the search of the scripts to find GPU_ARCH.
				l.flags = append(l.flags, "-e", "BUILD_IGNORES_FOR_LLMOS=*")
				l.publishProbe(expression, "rules.mk", "P = GPU\nall:\n\techo $($(P)_ARCH)\n",
					"arch.cmake", "set(P GPU)\nmessage(\"$ENV{${P}_ARCH}\")\n", "example.sh", "train $LR")
				l.runKernels("kernels", "probe=;", "-e", "LR=1")
				first := l.runKernels("kernels", "probe=80;", "-e", "LR=1", "-e", "GPU_ARCH=80")
				l.runKernels("kernels", noBuild, "-e", "LR=2", "-e", "GPU_ARCH=80")
				l.runKernels("kernels b", "id="+first, "-e", "LR=3", "-e", "GPU_ARCH=80")
				l.runKernels("kernels b", "probe=90;", "-e", "LR=3", "-e", "GPU_ARCH=90")
			})
		})
	}
}

func TestEnvironmentMatchesTheVariablesOfAnEditablePackage(t *testing.T) {
	l := startPythonLaptop(t)
	l.writePackage(".", "app", "")
	l.writeProjectFiles("requirements.txt", "-e .",
		"backend.py", strings.Replace(buildBackendScript, `.write("")`, `.write("print('arch', %s)" % os.getenv("gpu_arch".upper()))`, 1))
	for _, arch := range []string{"80", "90"} {
		l.runJob("--requirements", "requirements.txt", "-e", "GPU_ARCH="+arch, "--", "python", "-m", "app_built").checkOutput(0, "arch "+arch)
	}
}

func TestWheelMatchesTheVersionOfASecret(t *testing.T) {
	for use, expression := range map[string]string{
		"LICENSE_KEY=license:env": `len(os.environ["LICENSE_KEY"])`,
		"license=license":         `len(open(os.environ["LLMOS_SECRETS"] + "/license").read())`,
	} {
		t.Run(use, func(t *testing.T) {
			l := startPythonLaptop(t)
			l.publishProbe(expression)
			l.flags = append(l.flags, "--secret", use)
			l.setSecret("license", "seven77")
			first := l.runKernels("kernels", "probe=7;")
			l.runKernels("kernels", noBuild)
			l.runKernels("kernels b", "id="+first)
			l.setSecret("license", "eight888")
			l.runKernels("kernels b", "probe=8;")
		})
	}
}

func TestSecretOfAParentQueueMattersOnlyIfTheBuildReadsIt(t *testing.T) {
	l := startPythonLaptop(t)
	l.publishProbe(`len(os.environ.get("LICENSE_KEY", ""))`)
	ann := *l
	ann.laptop = l.loginAs("ann", "default")
	l.setSecret("/license", "seven77")
	ann.runKernels("kernels", "probe=0;", "--secret", "OTHER=license:env")
	ann.runKernels("kernels", noBuild, "--secret", "OTHER=license:env")
	ann.runKernels("kernels", "probe=7;", "--secret", "LICENSE_KEY=license:env")
	ann.runKernels("kernels", noBuild, "--secret", "LICENSE_KEY=license:env")
	l.setSecret("/license", "eight888")
	ann.runKernels("kernels", "probe=8;", "--secret", "LICENSE_KEY=license:env")
}

func TestWheelWithATransformedSecretStaysOnItsNode(t *testing.T) {
	forEachInstaller(t, func(l *pythonLaptop, install string) {
		l.publishProbe(`len(os.environ["AUTH"])`)
		l.setSecret("license", "seven77")
		l.flags = append(l.flags, "--secret", "KEY=license:env")
		const received = `; echo received=$(find "$LLMOS_INPUTS/.llmos-wheels/" -name record.json | wc -l) >"$LLMOS_ENV/received"`
		l.writeProjectFiles("install.sh", install+" kernels")
		install = "sh install.sh" + received
		encoded := `AUTH=$(echo $KEY | base64) ` + install
		checkReceived := func(setup, want string) {
			l.runJob("--setup", setup, "--", "sh", "-c", "cat $LLMOS_ENV/received").checkOutput(0, want)
		}
		first := l.runKernels("b", "probe=12;", "--setup", encoded)
		l.runKernels("c", "id="+first, "--setup", encoded)
		checkReceived(`AUTH="user:$KEY" `+install, "received=0")
		checkReceived("true"+received, "received=1")
	})
}

func TestBuildWithAToolDependsOnAllVariables(t *testing.T) {
	const cause = "a build tool ran with another value of FLAVOR; " +
		"if no tool reads a variable, exempt it, as in: -e BUILD_IGNORES_FOR_LLMOS=FLAVOR"
	l := startPythonLaptop(t)
	l.publishProbe(`subprocess.getoutput("env | grep -i ^flavor=")`)
	run := func(requirements, flavor, seed string, want ...string) {
		t.Helper()
		l.writeProjectFiles("requirements.txt", requirements)
		l.runJob("-e", "BUILD_IGNORES_FOR_LLMOS=RATE,SEE*", "-e", "SEED="+seed, "-e", "FLAVOR="+flavor, "--", "python", "-m", "kernels").
			checkOutput(0, want...)
	}
	run("kernels", "x", "1", "FLAVOR=x")
	run("kernels", "y", "1", "FLAVOR=y", cause)
	run("kernels", "x", "2", "FLAVOR=x", noBuild)
	run("kernels", "y", "2", "FLAVOR=y", noBuild)
	run("kernels\nb", "x", "3", "FLAVOR=x", "reusing kernels")
}

func TestBuildWithoutAToolIgnoresUnusedVariables(t *testing.T) {
	l := startPythonLaptop(t)
	l.publishKernels("without a tool", "")
	l.writeProjectFiles("requirements.txt", "c")
	run := func(flavor string) commandResult {
		return l.runJob("-e", "FLAVOR="+flavor, "--setup", "uv pip install kernels", "--", "python", "-m", "kernels")
	}
	run("x").checkOutput(0, "without a tool")
	run("y").checkOutput(0, "without a tool", noBuild)
}

func (l *laptop) setSecret(name, value string) {
	l.T.Helper()
	cmd := l.Command(l.Ctx, "secret", "set", name)
	cmd.Env = append(cmd.Env, l.env...)
	cmd.Stdin = strings.NewReader(value)
	if out, err := cmd.CombinedOutput(); err != nil {
		l.T.Fatalf("llmos secret set: %v: %s", err, out)
	}
}

func TestWheelMatchesThePackagesThatItsBuildListed(t *testing.T) {
	skipUnlessFullSuite(t)
	const addPlugin = `for d in "$LLMOS_ENV"/lib/*/site-packages/d-*; do test ! -d $d || printf '[ops]\nd = d\n' >$d/entry_points.txt; done; `
	for name, expression := range map[string]string{
		"distributions": `any(d.name == "d" for d in importlib.metadata.distributions())`,
		"entry_points":  `bool(importlib.metadata.entry_points(group="ops"))`,
		"iter_modules":  `any(m.name == "d" for m in pkgutil.iter_modules())`,
		"glob":          `bool(glob.glob(site.getsitepackages()[0] + "/d-*"))`,
		"exists":        `os.path.exists(site.getsitepackages()[0] + "/d.py")`,
		"pathlib":       `__import__("pathlib").Path(site.getsitepackages()[0], "d.py").is_file()`,
		"working_set":   `any(d.key == "d" for d in __import__("pkg_resources").working_set)`,
		"pip_list":      `"\nd " in subprocess.getoutput("pip list")`,
		"uv_list":       `"\nd " in subprocess.getoutput("uv pip list")`,
	} {
		t.Run(name, func(t *testing.T) {
			if name == "working_set" {
				requireBundledSetuptools(t)
			}
			forEachInstaller(t, func(l *pythonLaptop, install string) {
				l.publishProbe(expression)
				l.flags = append(l.flags, "--setup", addPlugin+install+" --no-build-isolation kernels")
				l.runKernels("b", "probe=False;")
				l.runKernels("b d", "probe=True;")
			})
		})
	}
}

// extensionSetup builds the package kernels with setuptools, against the library in NODE.
const extensionSetup = `import sys, uuid
from setuptools import Extension, setup
if "bdist_wheel" in sys.argv:
    open("kernels.py", "w").write("""import ctypes, importlib.util as u
print("value=%%d id=%s" %% ctypes.CDLL(u.find_spec("ext").origin).value())""" % uuid.uuid4())
setup(name="kernels", version="1", py_modules=["kernels"], ext_modules=[Extension("ext", ["ext.c"],
    include_dirs=["NODE/headers"], extra_objects=["NODE/libnode.so.1"])])
`

func TestSetuptoolsWheelMatchesTheFilesOfTheNode(t *testing.T) {
	skipUnlessFullSuite(t)
	requirePrograms(t, "cc")
	for _, c := range []struct{ name, requirements, options string }{
		{"isolated", "d", ""},
		{"shared", "setuptools", " --no-build-isolation"},
		{"pkg_resources", "wheel", " --no-build-isolation"}, // with the setuptools of ensurepip
	} {
		t.Run(c.name, func(t *testing.T) {
			if c.name == "pkg_resources" {
				requireBundledSetuptools(t)
			}
			forEachInstaller(t, func(l *pythonLaptop, install string) {
				node := publicTempDir(l.T.(*testing.T))
				l.runProgram("", "cp", "-r", filepath.Join(os.Getenv("LLMOS_TEST_PREFILLED"), "backends"), node).checkOutput(0)
				installLibrary := func(value string) {
					l.runProgram("int node(void) { return "+value+"; }", "cc", "-shared", "-xc", "-o", node+"/libnode.so.1", "-").checkOutput(0)
				}
				installLibrary("1")
				writeFiles(l.T, node, "headers/node.h", "#define BASE 10\n")
				l.publishSource("setup.py", strings.ReplaceAll(extensionSetup, "NODE", node),
					"pyproject.toml", "[build-system]\nrequires = ['setuptools']\nbuild-backend = 'setuptools.build_meta'\n",
					"ext.c", "#include <node.h>\nint node(void);\nint value(void) { return BASE + node(); }\n")
				l.flags = append(l.flags, "-e", "PIP_FIND_LINKS="+node+"/backends", "--setup", "pip --version; sh install.sh")
				l.writeProjectFiles("install.sh", install+c.options+" kernels")
				first := l.runKernels(c.requirements, "value=11")
				l.runKernels(c.requirements, noBuild, "-e", "LR=1")
				l.runKernels(c.requirements, "!another value", "-e", "LR=3")
				l.runKernels(c.requirements+" a", "id="+first, "-e", "LR=2")
				installLibrary("2")
				l.runKernels(c.requirements+" b", "!id="+first)
				writeFiles(l.T, node, "headers/node.h", "#define BASE 20\n")
				l.runKernels(c.requirements+" c", "value=22")
			})
		})
	}
}

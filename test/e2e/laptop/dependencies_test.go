package laptop

import (
	"cmp"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
)

// TestJobHasThePackagesOfAFreshInstall applies random edits to a project, and compares each job's
// packages with those that uv installs from a copy of the project.
func TestJobHasThePackagesOfAFreshInstall(t *testing.T) {
	seed, _ := strconv.ParseUint(os.Getenv("RAPID_SEED"), 10, 64)
	edits, _ := strconv.Atoi(os.Getenv("LLMOS_TEST_EDITS"))
	var random *rand.Rand
	// Only one file pins each package, so the requirements never conflict.
	pick := func(name string) string {
		return []string{"", name, name + "==1", name + "==2", name + "<3"}[random.IntN(5)]
	}
	project := func() string {
		return fmt.Sprintf("[project]\nname = 'app'\nversion = '1'\nrequires-python = '>=3.8'\ndependencies = ['lib', '%s']\n[dependency-groups]\ndev = ['%s']\n[tool.uv.sources]\n"+
			"lib = {workspace = true}\ncopied = {path = '../copied'}\n[project.optional-dependencies]\nx = ['copied']\n", cmp.Or(pick("a"), "a==3"), cmp.Or(pick("b"), "b==3"))
	}
	for name, c := range map[string]struct {
		install string
		flags   []string
		files   map[string]func() string
	}{
		"requirements": {"uv venv && uv pip install -r requirements.txt -c pins", []string{"-e", "PIP_CONSTRAINT=pins"}, map[string]func() string{
			"app/requirements.txt": func() string { return "-r ../shared.in\n-e ../lib\n../copied\n" + pick("a") },
			"shared.in":            func() string { return "b" + strings.TrimPrefix(pick("b"), "b") },
			"app/pins":             func() string { return []string{"", "d<3"}[random.IntN(2)] },
		}},
		"workspace": {"uv sync --extra x", []string{"--extras", "x"}, map[string]func() string{
			"app/pyproject.toml": project,
			"pyproject.toml": func() string {
				return "[tool.uv.workspace]\nmembers = ['app', 'lib']\n[tool.uv]\nconstraint-dependencies = ['" + []string{"d", "d<3"}[random.IntN(2)] + "']\n"
			},
		}},
	} {
		t.Run(name, func(t *testing.T) {
			random = rand.New(rand.NewPCG(seed, 0))
			l := startPythonLaptop(t)
			l.writePackage("lib", "lib", "")
			l.writePackage("copied", "copied", "")
			c.files["lib/deps.list"], c.files["copied/deps.list"] = func() string { return pick("c") }, func() string { return []string{"", "d", "d==1"}[random.IntN(3)] }
			names := slices.Sorted(maps.Keys(c.files))
			for _, file := range names {
				l.writeProjectFiles(file, c.files[file]())
			}
			top := *l.laptop
			l.dir = filepath.Join(l.dir, "app")
			for i := range cmp.Or(edits, 8) {
				file := names[random.IntN(len(names))]
				top.writeProjectFiles(file, c.files[file]())
				fresh := top.runProgram("", "sh", "-ec", fmt.Sprintf(`cp -r . %[1]s; cd %[1]s/app; unset VIRTUAL_ENV
					export PATH=%s:/usr/bin:/bin UV_NO_CACHE=1 UV_DEFAULT_INDEX=%s UV_PYTHON_DOWNLOADS=never UV_PROJECT_ENVIRONMENT=$PWD/.venv
					%s; .venv/bin/python -c '%s'`, t.TempDir(), l.tools, l.index, c.install, listPackagesScript)).checkOutput(0, "installed:")
				job := slices.Concat(c.flags, []string{"--", "python", "-c", "import lib, lib_built; print(lib.VALUE); " + listPackagesScript})
				l.runJob(job...).checkOutput(0, fresh.stdout)

				top.writeProjectFiles("lib/src/lib.py", fmt.Sprintf("VALUE = 'edit %d'", i), fmt.Sprintf("app/script%d.py", i), "")
				if l.runJob(job...).checkOutput(0, fresh.stdout, fmt.Sprint("edit ", i), "!installing"); t.Failed() {
					t.Fatalf("the job's packages are wrong after edit %d of %s; see the errors above", i, file)
				}
			}
		})
	}
}

func TestExtrasAndGroupsAreInstalled(t *testing.T) {
	l := startPythonLaptop(t)
	l.writeProjectFiles("pyproject.toml", "[project]\nname = 'app'\nversion = '1'\nrequires-python = '>=3.8'\ndependencies = ['a']\n[project.optional-dependencies]\ngpu = ['b']\n[dependency-groups]\ntrain = ['c']\n",
		"list.py", listPackagesScript, "script.sh", "uv run --group train list.py", ".python-version", "3\n",
		"job.yaml", "command: [python, list.py]\nworkdir: .\nextras: [gpu]\ndependency_groups: [train]\nenv: {PIP_INDEX_URL: '"+l.index+"', PATH: '"+l.tools+":${PATH}'}\n")
	l.runCLI("plan", "--extras", "gpu", "--", "true").checkOutput(0, "  list.py\n", "from pyproject.toml with --extra=gpu", "Python 3 from .python-version")
	l.runJob("--extras", "gpu", "--", "python", "list.py").checkOutput(0, "installed: a==3 b==3;")
	l.runJob("--", "uv", "run", "--extra", "gpu", "list.py").checkOutput(0, "installed: a==3 b==3;", "!installing", "!Installed")
	l.runJob("--dependency-groups", "train", "--", "python", "list.py").checkOutput(0, "installed: a==3 c==3;")
	l.runCLI("run", "--follow", "job.yaml").checkOutput(0, "installed: a==3 b==3 c==3;")
	l.runJob("--", "sh", "script.sh").checkOutput(0, "installed: a==3 c==3;")
	l.runJob("--extras", "cpu", "--", "true").checkOutput(1, "`cpu` is not defined")
	l.writeProjectFiles("requirements.txt", "a")
	l.runJob("--extras", "gpu", "--requirements", "requirements.txt", "--", "true").checkOutput(2, "cannot install extras or dependency groups from requirements.txt")
}

func TestRequirementsMeanWhatTheyMeanToPip(t *testing.T) {
	l := startPythonLaptop(t)
	list := []string{"--", "python", "-c", listPackagesScript}
	l.writeProjectFiles("requirements.txt", "--pre\na\n")
	l.runJob(list...).checkOutput(0, "installed: a==4rc1;")
	l.writeProjectFiles("requirements.txt", "a==1 --prefer-binary\n")
	l.runJob(list...).checkOutput(0, "llmos tries pip", "installed: a==1;")
	l.writeProjectFiles("requirements.txt", "a==2\n")
	l.runJob(append([]string{"-e", "PIP_ONLY_BINARY=:all:"}, list...)...).checkOutput(0, "installing with pip", "installed: a==2;")
	l.writeProjectFiles(".python-version", "3.99\n")
	l.runJob(list...).checkOutput(1, "change .python-version")
}

func TestSetupScriptUsesItsInterpreter(t *testing.T) {
	l := startPythonLaptop(t)
	l.runJob("--setup", "#!/usr/bin/env python\nimport sys; open(sys.prefix + '/made', 'w').write('by Python')", "--", "sh", "-c", `cat "$LLMOS_ENV/made"`).checkOutput(0, "by Python")
	l.runJob("--setup", "#!/no/such/shell\ntrue", "--", "true").checkOutput(1, "does not have the interpreter in the line #!/no/such/shell")
}

func TestPlanListsEveryFileOnRequest(t *testing.T) {
	l := startLaptop(t, 1)
	for i := range 41 {
		l.writeProjectFiles(fmt.Sprintf("lib/m%d.py", i), "")
	}
	l.runCLI("plan", "--", "true").checkOutput(0, "  lib/ (41 files)\n", "!m40.py")
	l.runCLI("plan", "--files", "--", "true").checkOutput(0, "  lib/m40.py\n")
}

// TestRealBuildBackends installs a project with each common backend, and then edits only its code.
func TestRealBuildBackends(t *testing.T) {
	prefilled := os.Getenv("LLMOS_TEST_PREFILLED")
	if prefilled == "" {
		t.Skip("make e2e-laptop runs this test")
	}
	l := startPythonLaptop(t)
	wheels := publicTempDir(t)
	if err := os.CopyFS(wheels, os.DirFS(filepath.Join(prefilled, "backends"))); err != nil {
		t.Fatal(err)
	}
	t.Run("a node without uv", func(t *testing.T) {
		l.T = t
		l.writeProjectFiles("requirements.txt", "a")
		flags := []string{"run", "--follow", "-e", "PIP_INDEX_URL=" + l.index, "-e", "PIP_FIND_LINKS=" + wheels, "--"}
		l.runCLI(append(flags, "python", "-c", listPackagesScript)...).checkOutput(0, "a==3")
		l.runCLI(append(flags, "uv", "run", "python", "-c", listPackagesScript)...).checkOutput(0, "a==3")
	})
	const static, dynamic = "version = '1.2.3'\n", "dynamic = ['version']\n"
	for name, c := range map[string]struct{ requires, backend, rest string }{
		"setuptools":              {"'setuptools'", "setuptools.build_meta", static + "[tool.setuptools]\npackages = ['app']"},
		"setuptools-scm":          {"'setuptools', 'setuptools-scm'", "setuptools.build_meta", dynamic + "[tool.setuptools]\npackages = ['app']\n[tool.setuptools_scm]"},
		"hatch-vcs":               {"'hatchling', 'hatch-vcs'", "hatchling.build", dynamic + "[tool.hatch.version]\nsource = 'vcs'"},
		"hatch-vcs in a monorepo": {"'hatchling', 'hatch-vcs'", "hatchling.build", dynamic + "[tool.hatch.version]\nsource = 'vcs'\n[tool.hatch.version.raw-options]\nroot = '..'\ngit_describe_command = 'git describe --tags --long --match v*'"},
		"dunamai":                 {"'hatchling', 'uv-dynamic-versioning'", "hatchling.build", dynamic + "[tool.hatch.version]\nsource = 'uv-dynamic-versioning'"},
		"flit":                    {"'flit_core'", "flit_core.buildapi", static},
		"poetry-core":             {"'poetry-core'", "poetry.core.masonry.api", static},
		"pdm":                     {"'pdm-backend'", "pdm.backend", dynamic + "[tool.pdm.version]\nsource = 'scm'"},
		"setup.py":                {},
	} {
		t.Run(name, func(t *testing.T) {
			l.T, l.dir = t, filepath.Join(publicTempDir(t), "app")
			if l.writeProjectFiles("README.md", "", "app/__init__.py", "VALUE = 'first'", "scripts/main.py", "import a, app\nprint(app.VALUE)\n"+listPackagesScript); c.backend == "" {
				l.writeProjectFiles("setup.py", "from setuptools import setup\nsetup(name='app', version='1.2.3', packages=['app'], install_requires=['a'])")
			} else {
				l.writeProjectFiles("pyproject.toml", fmt.Sprintf("[build-system]\nrequires = [%s]\nbuild-backend = '%s'\n[project]\nname = 'app'\ndescription = ''\nreadme = 'README.md'\ndependencies = ['a']\n%s\n", c.requires, c.backend, c.rest))
			}
			const commit = "git add . && git -c user.name=test -c user.email=test@example.com commit -qm work"
			repository := "."
			if strings.Contains(c.rest, "root = '..'") {
				repository = ".."
			}
			l.runProgram("", "sh", "-ec", "git init -q "+repository+" && "+commit+" && git tag v1.2.3").checkOutput(0)
			job := []string{"-e", "PIP_FIND_LINKS=" + wheels, "--", "python", "scripts/main.py"}
			l.runJob(job...).checkOutput(0, "first", "installed: a==3 app==1.2.3;")
			l.writeProjectFiles("README.md", "edited", "app/__init__.py", "from .new import VALUE", "app/new.py", "VALUE = 'second'")
			l.runProgram("", "sh", "-ec", commit).checkOutput(0)
			if strings.Contains(c.rest, "--match") || name == "dunamai" {
				l.runProgram("", "git", "tag", "run-7").checkOutput(0)
			}
			l.runJob(job...).checkOutput(0, "second", "!installing")
			if strings.HasPrefix(c.rest, dynamic) {
				l.runProgram("", "git", "tag", "v2.0.0").checkOutput(0)
				l.runJob(job...).checkOutput(0, "app==2.0.0;")
			}
		})
	}
}

package laptop

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"testing"

	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/dirgen"
	"llmos/test/harness/fixture"
	"llmos/test/harness/wait"
)

// directoriesPerJob keeps a job below the limits of written files.
const directoriesPerJob = 100

// TestDirectoriesReturnUnchangedByEveryRoute stores generated directories, edits them, and stores them again. It reads
// each version with a pull, and in a task on another node. Package dirgen has the permitted differences.
//
// LLMOS_TEST_DIRECTORIES sets the number of directories for each route, and LLMOS_TEST_SEED selects them.
func TestDirectoriesReturnUnchangedByEveryRoute(t *testing.T) {
	if testing.Short() {
		t.Skip("the test runs about 25 jobs")
	}
	count := intFromEnv(t, "LLMOS_TEST_DIRECTORIES", "20")
	seed := intFromEnv(t, "LLMOS_TEST_SEED", "1")
	program := installTaskProgram(t)
	routes := []struct {
		name string
		test func(*roundTrip)
	}{
		{"push", (*roundTrip).testPush},
		{"code", (*roundTrip).testCode},
		{"output", (*roundTrip).testOutput},
		{"written", (*roundTrip).testWrittenFiles},
		{"shell", (*roundTrip).testShellFiles},
		{"checkpoint", (*roundTrip).testCheckpoint},
		{"volume", (*roundTrip).testVolume},
	}
	for first := 0; first < count; first += directoriesPerJob {
		config := dirgen.Config{Seed: uint64(seed), First: first, Count: min(directoriesPerJob, count-first)}
		t.Run(fmt.Sprintf("seed=%d,first=%d", seed, first), func(t *testing.T) {
			cluster := startLaptop(t, 2)
			for _, route := range routes {
				t.Run(route.name, func(t *testing.T) {
					t.Parallel()
					route.test(newRoundTrip(t, cluster, route.name, program, config))
				})
			}
		})
	}
}

func intFromEnv(t *testing.T, name, defaultValue string) int {
	t.Helper()
	n, err := strconv.Atoi(cmp.Or(os.Getenv(name), defaultValue))
	if err != nil {
		t.Fatalf("%s: %v", name, err)
	}
	return n
}

// roundTrip sends one set of directories by one route. Their parent directory is d, except in a checkpoint.
type roundTrip struct {
	*laptop
	name    string // of the route's jobs, artifact or volume
	program string // see runRoundTripStep
	config  dirgen.Config
	notes   string // a directory in which tasks write listings
	pulls   string
	jobs    int
}

func newRoundTrip(t *testing.T, cluster *laptop, name, program string, config dirgen.Config) *roundTrip {
	c := &fixture.Cluster{Cluster: cluster.Cluster.Cluster, T: t, Ctx: cluster.Ctx, API: cluster.API}
	r := &roundTrip{name: name, program: program, config: config, notes: publicTempDir(t), pulls: publicTempDir(t)}
	r.laptop = &laptop{Cluster: c, dir: publicTempDir(t), env: cluster.env}
	t.Cleanup(func() {
		r.Must(dirgen.Remove(r.dir))
		r.Must(dirgen.Remove(r.pulls))
	})
	r.config.Outside = []string{filepath.Join(r.notes, "outside")}
	r.Must(dirgen.CreateLinkTargets(r.config.Outside[0]))
	r.Must(os.Chmod(r.notes, 0o777))
	r.writeProjectFiles("README", "a project\n")
	return r
}

// generateLocally brings the project's directory d to a version, and returns the listing that a copy must have.
func (r *roundTrip) generateLocally(version int, rules dirgen.Rules) dirgen.Listing {
	r.T.Helper()
	config := r.config
	config.FinalPath = filepath.Join(r.dir, "d")
	r.Must(generateVersion(config.FinalPath, config, version))
	want, err := rules.Expect(config.FinalPath)
	r.Must(err)
	return want
}

// submit runs a command that starts a job on the node with the given number, and returns the job's name. The script
// can call the steps of runRoundTripStep as `step`.
func (r *roundTrip) submit(command string, node int, script string, flags ...string) (job string) {
	r.T.Helper()
	r.jobs++
	job = fmt.Sprint(r.name, r.jobs)
	prelude := fmt.Sprintf(`step() { %s %s %s %d %d %d "$@"; }; `,
		r.program, roundTripSubcommand, r.notes, r.config.Seed, r.config.First, r.config.Count)
	args := []string{command, "--name", job, "--cpu", "10m", "--where", "node = " + r.Agents[node%2].Name}
	r.runCLI(slices.Concat(args, flags, []string{"--", "sh", "-ec", prelude + script})...).checkOutput(0)
	return job
}

// run is like submit, and waits for the job to succeed.
func (r *roundTrip) run(node int, script string, flags ...string) (job string) {
	r.T.Helper()
	return r.submit("run", node, script, append(flags, "--follow")...)
}

// noted returns a listing that a task has written.
func (r *roundTrip) noted(name string) dirgen.Listing {
	r.T.Helper()
	l, err := readNote(filepath.Join(r.notes, name))
	r.Must(err)
	return l
}

func (r *roundTrip) check(subject string, version int, got, want dirgen.Listing) {
	r.T.Helper()
	if len(want) < r.config.Count {
		r.T.Fatalf("the source of version %d has only %d entries", version, len(want))
	}
	if err := dirgen.Compare(got, want); err != nil {
		r.T.Errorf("version %d, %s: %v", version, subject, err)
	}
}

// checkPull runs a pull command with a destination, and checks the path dir below the destination. With --force, the
// destination is that of the previous pull.
func (r *roundTrip) checkPull(version int, want dirgen.Listing, dir string, args ...string) {
	r.T.Helper()
	dest := filepath.Join(r.pulls, "pulled")
	if !slices.Contains(args, "--force") {
		r.Must(dirgen.Remove(dest))
	}
	r.runCLI(append(args, dest)...).checkOutput(0)
	got, err := dirgen.Read(filepath.Join(dest, dir))
	r.Must(err)
	r.check(fmt.Sprint("llmos ", args), version, got, want)
}

// checkUpdateAndPull checks a pull over the pull of the previous version, and then a pull into a new directory.
func (r *roundTrip) checkUpdateAndPull(version int, want dirgen.Listing, dir string, args ...string) {
	r.T.Helper()
	if version > 1 {
		r.checkPull(version, want, dir, slices.Concat(args, []string{"--force", "--delete"})...)
	}
	r.checkPull(version, want, dir, args...)
}

// checkInput checks an input in a task on the node with the given number.
func (r *roundTrip) checkInput(version int, want dirgen.Listing, node int, source string) {
	r.T.Helper()
	r.run(node, "step list $LLMOS_INPUTS/in input", "--input", "in="+source)
	got := r.noted("input")
	r.check("the input", version, got, want.AsInput(got))
}

func (r *roundTrip) testPush() {
	r.writeProjectFiles(".llmosignore", "/d\n") // the jobs do not need the source as their code
	for version := 1; version <= 2; version++ {
		want := r.generateLocally(version, dirgen.PushRules())
		r.runCLI("data", "push", "--copies", "1", "d", r.name).checkOutput(0)
		r.checkUpdateAndPull(version, want, "d", "data", "pull", r.name)
		for node := range r.Agents {
			r.checkInput(version, want, node, r.name)
		}
	}
}

func (r *roundTrip) testCode() {
	for version := 1; version <= 2; version++ {
		want := r.generateLocally(version, dirgen.CodeRules())
		var job string
		for node := range r.Agents {
			job = r.run(node, "step list d code", "--code", "upload")
			r.check("the task's code", version, r.noted("code"), want)
		}
		r.checkUpdateAndPull(version, want, "code/d", "data", "pull", r.codeOf(job))
	}
}

// codeOf returns the reference of a job's code snapshot.
func (r *roundTrip) codeOf(job string) string {
	r.T.Helper()
	view, err := r.API.GetJob(r.Ctx, &pb.GetJobRequest{JobId: job})
	r.Must(err)
	code := view.Job.Spec.Roles[0].Inputs[0].Artifact
	return fmt.Sprint(code.Name, "@", code.Version)
}

func (r *roundTrip) testOutput() {
	script := ""
	for version := 1; version <= 2; version++ {
		script += fmt.Sprintf("step generate %d d d; ", version)
		r.run(version, script+"step expect output d want", "--save", "d="+r.name)
		want := r.noted("want")
		r.checkUpdateAndPull(version, want, "d", "data", "pull", r.name)
		r.checkInput(version, want, version+1, r.name)
	}
}

// testWrittenFiles uses batch jobs, whose written files only a pull can read.
func (r *roundTrip) testWrittenFiles() {
	script := ""
	for version := 1; version <= 2; version++ {
		script += fmt.Sprintf("step generate %d d d; ", version)
		job := r.run(version, script+"step list d want", "--code", "upload")
		r.checkPull(version, r.noted("want"), "d", "pull", job)
	}
}

// testShellFiles continues a shell on alternating nodes.
func (r *roundTrip) testShellFiles() {
	job := r.submit("shell", 1, "step generate 1 d d; step list d want", "--code", "upload")
	for version := 1; version <= 2; version++ {
		r.runCLI("wait", job)
		want := r.noted("want")
		r.checkPull(version, want, "d", "pull", job)
		script := fmt.Sprintf("step list d restored; step generate %d d d; step list d want", version+1)
		job = r.submit("shell", version+1, script, "--continue", job)
		r.check("the continued shell", version, r.noted("restored"), want)
	}
}

// testCheckpoint saves versions 1 and 2 in one task, and version 3 in a task that has resumed on another node.
func (r *roundTrip) testCheckpoint() {
	save := func(version int) string {
		return fmt.Sprintf("step generate %d out/.new out/step-%[1]d; mv out/.new out/step-%[1]d; "+
			"step expect checkpoint out/step-%[1]d want%[1]d; echo saved %[1]d; ", version)
	}
	checkSaved := func(job string, version int) dirgen.Listing {
		want := r.noted(fmt.Sprint("want", version))
		step := fmt.Sprint("step-", version)
		r.waitForStep(job, version)
		r.checkPull(version, want, "out/"+step, "checkpoints", "pull", "--tree", job)
		r.checkPull(version, want, step, "checkpoints", "pull", fmt.Sprint(job, "@", version))
		return want
	}
	resume := func(job string, version int, want dirgen.Listing, script string) string {
		list := fmt.Sprintf("step list out/step-%d restored; step list $LLMOS_RESUME resume; ", version)
		job = r.run(version, list+script, "--checkpoint-path", "out", "--resume", job)
		r.check("the restored directory", version, r.noted("restored"), want)
		got := r.noted("resume")
		r.check("$LLMOS_RESUME", version, got, want.AsInput(got))
		return job
	}

	proceed := filepath.Join(r.notes, "proceed")
	pause := fmt.Sprintf("until [ -e %s ]; do sleep 0.1; done; ", proceed)
	job := r.submit("run", 1, save(1)+pause+"mv out/step-1 out/.new; "+save(2), "--checkpoint-path", "out")
	r.WaitForLog(job, "saved 1")
	checkSaved(job, 1)
	r.Must(os.WriteFile(proceed, nil, 0o644))
	r.runCLI("wait", job).checkOutput(0)
	want := checkSaved(job, 2)
	r.checkInput(2, want, 2, "checkpoint://"+job+"@2")

	job = resume(job, 2, want, "mv out/step-2 out/.new; "+save(3))
	resume(job, 3, checkSaved(job, 3), "")
}

func (r *roundTrip) waitForStep(job string, step int) {
	r.T.Helper()
	usable := regexp.MustCompile(fmt.Sprintf(`(?m)^ *%d .*\bgood\b`, step))
	wait.NoError(r.T, func() error {
		if out := r.MustRun("checkpoints", job); !usable.MatchString(out) {
			return fmt.Errorf("job %s has no usable step %d:\n%s", job, step, out)
		}
		return nil
	})
}

// testVolume returns to the first node, whose directory is then outdated.
func (r *roundTrip) testVolume() {
	const dir = "$LLMOS_VOLUME_VOLUME/d"
	r.runCLI("volume", "create", r.name, "--size", "2Gi").checkOutput(0)
	r.run(1, fmt.Sprintf("step generate 1 %s %[1]s; step list %[1]s want", dir), "--volume", r.name)
	for version := 1; version <= 2; version++ {
		want := r.noted("want")
		r.waitForVolume(r.name, pb.VolumeStatus_VOLUME_STATUS_IDLE)
		r.checkPull(version, want, "d", "volume", "pull", r.name)
		r.run(version+1, fmt.Sprintf("step list %s opened; step generate %d %[1]s %[1]s; step list %[1]s want", dir, version+1),
			"--volume", r.name)
		r.check("the opened volume", version, r.noted("opened"), want)
	}
}

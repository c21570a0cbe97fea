package cli

import (
	"bytes"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	"google.golang.org/protobuf/proto"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/cmd/llmos/cli/jobsubmit"
	"llmos/cmd/llmos/cli/runcmd"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/subjobs"
)

// overrideCase states that a file with the text before and the flags equals the file with the text
// after. Each text replaces the @ in file. The case covers its first flag.
type overrideCase struct{ flags, file, before, after string }

const (
	plainJobFile      = "command: [train]\n@"
	resourcesJobFile  = "command: [train]\nresources: {@}"
	projectJobFile    = "command: [train]\nworkdir: .\n@"
	sweepJobFile      = "command: [train]\nsweep: {grid: {lr: [1, 2]}, @}"
	evaluatedJobFile  = "command: [train]\ncheckpoint: {path: out, each: {command: [eval]}}\n@"
	twoRoleJobFile    = "roles: [{name: a, command: [a]}, {name: b, command: [b], @}]"
	probedServiceFile = "command: [serve]\nservice: {health: {ready: {@, timeout: 5s, every: 9s, failures: 9}}}"
	engineServiceFile = "kind: service\ncommand: [vllm, serve, /model, --data-parallel-size, $N]\n@"
)

var overrideCases = []overrideCase{
	{"--name=new", plainJobFile, "name: old", "name: new"},
	{"--name=new", engineServiceFile, "", "name: new"},
	{"--role=b --gpus=2 --grace=1m --setup=make", twoRoleJobFile, "count: 1", "resources: {gpus: 2}, grace: 1m, setup: make"},
	{"--role=a,b -e A=1", "roles: [{name: a, command: [a], @}, {name: b, command: [b], @}]", "count: 1", "env: {A: 1}"},
	{"--volume=new", plainJobFile, "volumes: [old]", "volumes: [old, new]"},
	{"--tasks=3", plainJobFile, "count: 2..8", "count: 3"},
	{"--tasks=2..4", plainJobFile, "", "count: 2..4"},
	{"--tasks=2", "command: [mpirun, train]\n@", "", "count: 2"},
	{"--tasks=1", "command: [mpirun, train]\n@", "count: 2", ""},
	{"--gpus=2", resourcesJobFile, "cpu: 1, gpus: 1", "cpu: 1, gpus: 2"},
	{"--gpus=0", resourcesJobFile, "gpus: 1", "gpus: 0"},
	{"--gpus=2", resourcesJobFile, "gpus: 2..8", "gpus: 2"},
	{"--gpus=2..8", resourcesJobFile, "gpus: 4", "gpus: 2..8"},
	{"--gpus=1", resourcesJobFile, "gpu_share: 0.25", "gpus: 1"},
	{"--gpus=2", resourcesJobFile, "gpu_share: 0.25, gpu_memory: 2Gi", "gpus: 2, gpu_memory: 2Gi"},
	{"--gpus=2..8", resourcesJobFile, "gpu_share: 0.25", "gpus: 2..8"},
	{"--gpus=1 --gpu-share=0.5", resourcesJobFile, "gpu_share: 0.25", "gpu_share: 0.5"},
	{"--gpus=0", resourcesJobFile, "gpu_share: 0.25, gpu_memory: 2Gi, gpu_model: T4", "gpus: 0"},
	{"--gpus=0", resourcesJobFile, "mig: 1g.10gb, numa: true", "gpus: 0"},
	{"--gpu-share=0.5", resourcesJobFile, "gpus: 8", "gpu_share: 0.5"},
	{"--gpu-share=0.5", resourcesJobFile, "gpus: 2, mig: 1g.10gb", "gpu_share: 0.5"},
	{"--gpus=4", engineServiceFile, "", "resources: {gpus: 4}"},
	{"--gpu-model=T4", resourcesJobFile, "gpus: 1, gpu_model: [A100, H100]", "gpus: 1, gpu_model: T4"},
	{"--gpu-model=A100|H100", resourcesJobFile, "gpus: 1, gpu_model: T4", "gpus: 1, gpu_model: [A100, H100]"},
	{"--gpu-share=0.5", resourcesJobFile, "", "gpu_share: 0.5"},
	{"--gpu-memory=2Gi", resourcesJobFile, "gpus: 1", "gpus: 1, gpu_memory: 2Gi"},
	{"--cpu=2", plainJobFile, "", "resources: {cpu: 2}"},
	{"--memory=2Gi", resourcesJobFile, "memory: 1Gi", "memory: 2Gi"},
	{"--disk=2Gi", resourcesJobFile, "disk: 1Gi", "disk: 2Gi"},
	{"--image=new", plainJobFile, "image: old", "image: new"},
	{"--image=new", "args: [--fast]\n@", "", "image: new"},
	{"--image=new", "name: train\n@", "", "image: new"},
	{"--image=new --code=upload", projectJobFile, "", "image: new\ncode: upload"},
	{"--image=new --workdir=/app", evaluatedJobFile, "workdir: .", "image: new\nworkdir: /app"},
	{"--mount=/new:/a --mount=/c", "image: base\nmounts: [@]", "'/old:/a', /b", "'/new:/a', /b, /c"},
	{"--secret=A=new", plainJobFile, "secrets: {A: old, B: b}", "secrets: {A: new, B: b}"},
	{"--input=a:v2 --input=c", plainJobFile, "inputs: ['a:v1', b]", "inputs: ['a:v2', b, c]"},
	{"--input=d=new", "command: [train]\ninputs: [{artifact: @, path: d, shard: by-rank}]", "old", "new"},
	{"--input=hf://org/model", "command: [ls, '${LLMOS_INPUTS}']\n@", "", "inputs: ['hf://org/model']"},
	{"--save=out=new:best", "command: [train]\noutputs: [{path: out, size: 1Gi, @}]", "artifact: old", "artifact: new, tag: best"},
	{"--save=runs/out", "name: tune\ncommand: [train]\n@", "", "outputs: [{path: runs/out, artifact: tune-out}]"},
	{"--env=A=new -e C=3", plainJobFile, "env: {A: old, B: 2}", "env: {A: new, B: 2, C: 3}"},
	{"--env-file=job.env", plainJobFile, "env: {A: old, B: 2}", "env: {A: new, B: 2}"},
	{"--label=a=new", plainJobFile, "labels: {a: old, b: kept}", "labels: {a: new, b: kept}"},
	{"--workdir=/new", evaluatedJobFile, "workdir: .", "workdir: /new"},
	{"--workdir=.", evaluatedJobFile, "workdir: /old", "workdir: ."},
	{"--workdir=src", "command: [train]\ncode: upload\n@", "", "workdir: src"},
	{"--code=upload", evaluatedJobFile, "", "code: upload"},
	{"--code=shared", projectJobFile, "code: upload", "code: shared"},
	{"--code=shared", plainJobFile, "code: upload", "code: shared\nworkdir: ."},
	{"--requirements=new.txt", projectJobFile, "requirements: old.txt", "requirements: new.txt"},
	{"--extras=a,b", projectJobFile, "extras: c", "extras: [a, b]"},
	{"--dependency-groups=a", projectJobFile, "", "dependency_groups: a"},
	{"--setup=make", evaluatedJobFile, "", "setup: make"},
	{"--user=new", evaluatedJobFile, "user: old", "user: new"},
	{"--retries=0", plainJobFile, "retries: 2", "retries: 0"},
	{"--framework=jax", plainJobFile, "framework: tensorflow", "framework: jax"},
	{"--framework=none", "command: [mpirun, train]\ncount: 2\n@", "", "framework: none"},
	{"--grace=1m", plainJobFile, "grace: 5s", "grace: 1m"},
	{"--stop-signal=INT", plainJobFile, "", "stop_signal: INT"},
	{"--stop-on-divergence", plainJobFile, "", "stop_on_divergence: true"},
	{"--shared=false", plainJobFile, "shared: true", "shared: false"},
	{"--queue=new", plainJobFile, "queue: old", "queue: new"},
	{"--priority=high", evaluatedJobFile, "priority: low", "priority: high"},
	{"--priority=high", "command: [a]\ncheckpoint: {path: out, each: {command: [b], priority: normal}}\n@", "", "priority: high"},
	{"--after=new:any", plainJobFile, "after: old", "after: [old, {job: new, on: any}]"},
	{"--after=b:any", plainJobFile, "after: [a, b]", "after: [a, {job: b, on: any}]"},
	{"--array=5", plainJobFile, "array: 2", "array: 5"},
	{"--array=0-3", plainJobFile, "array: 0-9%2", "array: 0-3%2"},
	{"--array=0-1", plainJobFile, "array: 0-9%5", "array: 0-1%5"},
	{"--array=0-3%3", plainJobFile, "array: 0-9%2", "array: 0-3%3"},
	{"--health=/new", probedServiceFile, "http: /old", "http: /new"},
	{"--health=/new", probedServiceFile, "command: [check]", "http: /new"},
	{"--cron=@daily", plainJobFile, "cron: '@hourly'", "cron: '@daily'"},
	{"--time-zone=Asia/Tokyo", plainJobFile, "cron: '@daily'", "cron: {schedule: '@daily', time_zone: Asia/Tokyo}"},
	{"--overlap=allow", plainJobFile, "cron: '@daily'", "cron: {schedule: '@daily', overlap: allow}"},
	{"--time-limit=2h", plainJobFile, "time_limit: 1h", "time_limit: 2h"},
	{"--expected=2h", plainJobFile, "", "expected: 2h"},
	{"--deadline=2040-01-01T00:00Z", plainJobFile, "", "deadline: 2040-01-01T00:00Z"},
	{"--checkpoint=5m", plainJobFile, "checkpoint: {path: out}", "checkpoint: {path: out, every: 5m}"},
	{"--checkpoint-memory=30s", plainJobFile, "", "checkpoint: {memory: 30s}"},
	{"--checkpoint-path=new", plainJobFile, "checkpoint: {path: old, keep: 2}", "checkpoint: {path: new, keep: 2}"},
	{"--resume=new@7", plainJobFile, "resume: old", "resume: new@7"},
	{"--store=/new", plainJobFile, "store: /old", "store: /new"},
	{"--reservation=new", plainJobFile, "", "reservation: new"},
	{"--where=rack=b", plainJobFile, "where: rack=a", "where: rack=b"},
	{"--within=rack", plainJobFile, "within: zone", "within: rack"},
	{"--may=submit", plainJobFile, "", "may: submit"},
	{"--notify=new", plainJobFile, "notify: old", "notify: new"},
	{"--param=lr=3,4", "command: [train]\nsweep: {grid: {lr: [@], n: [1, 2]}}", "1, 2", "3, 4"},
	{"--param-file=runs.csv", plainJobFile, "", "sweep: {file: runs.csv}"},
	{"--metric=accuracy", sweepJobFile, "metric: loss", "metric: accuracy"},
	{"--stored-model=best", sweepJobFile, "metric: x", "metric: x, stored_model: best"},
	{"--goal=max", sweepJobFile, "metric: x", "metric: x, goal: max"},
	{"--parallel=1", sweepJobFile, "parallel: 2", "parallel: 1"},
}

// runFlagsWithoutField lists the flags of `llmos run` that set no field of a job file.
var runFlagsWithoutField = []string{"stop-on-interrupt", "client-dir", "context", "server", "timeout", "output", "wait", "follow",
	"again", "continue", "request-id", "code-limit", "no-environment"}

func TestEveryRunFlagHasOverrideCase(t *testing.T) {
	covered := slices.Clone(runFlagsWithoutField)
	for _, c := range overrideCases {
		name, _, _ := strings.Cut(strings.TrimPrefix(c.flags, "--"), "=")
		covered = append(covered, name)
	}
	runcmd.RunCommand(new(clibase.App)).Flags().VisitAll(func(f *pflag.Flag) {
		if !slices.Contains(covered, f.Name) {
			t.Errorf("add --%s to overrideCases or runFlagsWithoutField", f.Name)
		}
	})
}

// loadFileWithFlags loads a job file in the current directory. local describes the settings that
// the CLI adds to the spec later.
func loadFileWithFlags(t *testing.T, text, args string) (spec *pb.JobSpec, local string, err error) {
	t.Helper()
	for name, content := range map[string]string{"job.yaml": text, "job.env": "A=new\n", "runs.csv": "lr\n0.1\n"} {
		if err := os.WriteFile(name, []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	var flags jobsubmit.SpecFlags
	cmd := &cobra.Command{}
	cmd.SetContext(t.Context())
	flags.AddFlags(cmd.Flags())
	if strings.Contains(text, "\nservice:") {
		flags.Service = jobsubmit.AddServiceSpecFlags(cmd.Flags())
	}
	if err := cmd.ParseFlags(strings.Fields(args)); err != nil {
		t.Fatal(err)
	}
	a := &clibase.App{Getwd: os.Getwd, LookupEnv: os.LookupEnv, Location: time.UTC, ErrOut: &bytes.Buffer{}}
	b, err := jobsubmit.LoadSubmission(a, cmd, &flags, []string{"job.yaml"})
	if err != nil {
		return nil, "", err
	}
	for _, role := range subjobs.Roles(b.Specs[0]) {
		local += fmt.Sprintf("%+v\n", flags.Sources.Projects[role])
	}
	return b.Specs[0], local + fmt.Sprint(flags.Sources.Imports), nil
}

func TestFileWithFlagEqualsEditedFile(t *testing.T) {
	for _, c := range overrideCases {
		t.Run(c.flags, func(t *testing.T) {
			t.Chdir(t.TempDir())
			before := strings.ReplaceAll(c.file, "@", c.before)
			want, wantLocal, err := loadFileWithFlags(t, strings.ReplaceAll(c.file, "@", c.after), "")
			if err != nil {
				t.Fatalf("the edited file is invalid: %v", err)
			}
			got, gotLocal, err := loadFileWithFlags(t, before, c.flags)
			if err != nil {
				t.Fatal(err)
			}
			if !proto.Equal(got, want) || gotLocal != wantLocal {
				t.Errorf("the flags give\n%v\n%s\nwant\n%v\n%s", got, gotLocal, want, wantLocal)
			}
			if old, oldLocal, _ := loadFileWithFlags(t, before, ""); proto.Equal(old, want) && oldLocal == wantLocal {
				t.Error("the edit does not change the job")
			}
		})
	}
}

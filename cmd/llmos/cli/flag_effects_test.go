package cli

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	"google.golang.org/protobuf/reflect/protoreflect"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/test/harness/clitest"
)

// This file checks that every flag of a command that changes something has an effect or is rejected
// by name. TestEveryFlagHasEffectOrIsRejected runs each command line with and without each flag against a StubServer.
// testdata/flag_effects.golden records the differences. After you add a flag, add a value to
// flagValues, run the test with -rewrite, and check that the recorded effect is the intended one.

// flagModes has one command line for each mode of each command that changes something.
var flagModes = []string{
	"run -- true", "run job.yaml", "run --again done", "run --continue done", "plan -- true",
	"shell", "notebook", "notebook done", "serve --no-wait -- true", "serve --no-wait service.yaml", "rollback web --no-wait", "scale web 2",
	"stop done", "stop --stray", "stop --label study=lr", "update done --priority low", "signal done USR1", "give done bob",
	"key create", "key rm web", "secret set /token", "secret rm /token", "secret set token", "secret rm token",
	"secret login r.example --username ada",
	"notify add team https://example.com/hook", "notify add team --url-file run.log", "notify rm team", "notify test team",
	"notify allow https://example.com", "notify smtp localhost:25", "notify smtp --remove",
	"data push run.log file", "data push . dir", "data push --from https://example.com/f file", "data push --from hf://org/model file", "data adopt 616263646566 file",
	"data tag file v1", "data pin file", "data unpin file", "data share file", "data rm file@1",
	"nodes rm gpu-1", "drain gpu-1", "drain gpu-1 --undo", "repair gpu-1", "test gpu-1", "mig gpu-1 0 whole",
	"queue apply queues.yaml", "queue rm old", "queue set old --network all", "config set scheduler.backfill=conservative",
	"reserve r --start 2030-01-01T00:00 --for 1h --gpus 1", "reserve rm r",
	"user add bob --role member --queue /", "user add bob", "user role bob member --queue /", "user account bob daemon", "user revoke bob",
	"access apply access.yaml", "access close", "token create", "token create --reusable", "token create --for bob", "token revoke t-1",
	"console link", "console link --for bob", "keys rotate ca --dry-run", "keys rotate gossip",
	"upgrade finish", "upgrade hold", "backup job.yaml --force", "backup key", "resume",
	"server rm s-2", "server replace s-2", "logout", "ssh-config",
}

// flagValues has a value for each flag that takes one. A key is "FLAG" or "COMMAND --FLAG".
var flagValues = map[string]string{
	"client-dir": "missing", "context": "missing", "server": "localhost:PORT", "timeout": "1ns", "output": "json", "request-id": "key", "again": "other", "continue": "other",
	"name": "other", "tasks": "3", "gpus": "2", "gpu-model": "H100-80GB", "gpu-share": "0.5", "gpu-memory": "1Gi", "cpu": "3",
	"memory": "2Gi", "disk": "3Gi", "image": "python:3", "mount": "/new:/data", "secret": "TOKEN=new", "env": "A=new", "env-file": "job.env",
	"input": "model=llama:v3", "save": "out=tuned:best", "data push --secret": "token", "code": "upload", "code-limit": "1", "requirements": "run.log", "extras": "gpu", "dependency-groups": "train", "setup": "true",
	"workdir": "/work", "user": "daemon", "retries": "4", "framework": "jax", "grace": "7s", "stop-signal": "INT",
	"queue": "vision", "priority": "high", "after": "first", "array": "5", "cron": "@daily", "time-zone": "Europe/Berlin",
	"param": "lr=1,2", "param-file": "runs.csv", "metric": "accuracy", "goal": "max", "stored-model": "best", "parallel": "2",
	"overlap": "allow", "time-limit": "1h", "expected": "2h", "deadline": "2030-01-01T00:00", "checkpoint": "5m",
	"checkpoint-memory": "30s", "checkpoint-path": "saves", "resume": "first@7", "store": "/nonexistent/store", "store-queue": "vision", "backup-store": "/nonexistent/store", "reservation": "r", "where": "rack=r7",
	"may": "submit", "shell --may": "", "notebook --may": "", "within": "rack", "idle": "1h", "port": "1",
	"replicas": "2", "model": "chat", "health": "/ready", "engine": "none", "reason": "text", "signal": "USR2",
	"expires": "1d", "requests-per-min": "6", "tokens-per-min": "7", "as-queue": "vision", "copies": "3", "exclude": "*.log",
	"from": "https://example.com/g", "sha256": strings.Repeat("ab", 32), "stop-after": "5m",
	"start": "2030-01-02T00:00", "for": "ann", "reserve --for": "2h", "node": "gpu-1", "nodes": "2",
	"network": "none", "priority-max": "high", "account": "daemon",
	"notify": "team:failed", "events": "failed", "notify add --format": "slack", "url-file": "job.yaml", "username": "ann", "password-file": "run.log",
	"volume": "notes", "match": "f*", "older-than": "1d",
	"role": "operator", "user add --role": "admin", "token create --role": "server", "ttl": "2h", "label": "pool=spot", "as-server": "missing", "at": "https://example.com", "keep": "48h",
}

// flagPrerequisites lists the arguments that a flag requires. If a mode rejects those arguments,
// the flag is checked without them.
var flagPrerequisites = map[string]string{
	"mount": "--image=base", "time-zone": "--cron=@hourly", "overlap": "--cron=@hourly", "gpu-model": "--gpus=1", "gpu-memory": "--gpus=1",
	"metric": "--array=5", "goal": "--array=5", "stored-model": "--array=5", "parallel": "--array=5",
	"checkpoint-memory": "--checkpoint-path=base", "code-limit": "--code=upload",
	"requirements": "--code=upload", "extras": "--code=upload --requirements=uv.lock", "dependency-groups": "--code=upload --requirements=uv.lock",
}

// unobservedFlags lists the flags whose effect a StubServer cannot show.
var unobservedFlags = map[string]string{
	"notebook --port":        "needs a running Jupyter server",
	"plan --files":           "needs a project with more than 40 files; test/e2e/laptop covers it",
	"stop --runs":            "needs a cron job with a run; test/e2e covers it",
	"stop --stray":           "without the flag, the command needs a job",
	"notebook --no-browser":  "needs a running Jupyter server",
	"drain --yes":            "needs a full cluster and a terminal",
	"data rm --yes":          "needs a terminal; test/e2e/tenants covers it",
	"serve --no-environment": "a service file never inherits the environment",
}

// commandsWithoutFlagModes lists the commands that TestEveryFlagHasEffectOrIsRejected does not run.
var commandsWithoutFlagModes = []string{
	// These commands change nothing in the cluster.
	"access show", "attach", "audit", "checkpoints", "checkpoints pull", "config get", "console", "data du", "data ls", "data pull", "data quarantine",
	"debug profile", "devices", "exec", "forecast", "forward", "history export",
	"key ca", "key ls", "keys", "links", "logs", "nodes", "notify ls", "pool ls", "ps", "pull", "prepare-project",
	"queue ls", "queue usage", "report", "reserve ls", "runs", "tensorboard", "secret ls", "security check", "simulate", "ssh-proxy", "status", "token ls", "top", "transfers",
	"upgrade", "user ls", "version", "wait", "whoami", "why", "xid", "completion bash", "completion fish", "completion powershell", "completion zsh",
	// This command needs nodes that change their state; test/e2e covers its flags.
	"maintain",
	// This command needs finished jobs; testdata/script/cleanup.txtar covers its flags.
	"rm",
	// These commands need stored volumes; test/e2e/laptop covers their flags.
	"volume create", "volume ls", "volume pull", "volume recover", "volume resize", "volume rm", "volume save", "workspace",
	// These commands need programs on the server; test/e2e/pools covers their flags.
	"pool rm", "pool set",
	// The flags of these commands are daemon settings.
	"agent", "agent config", "dev", "gateway", "server", "server config", "service install agent", "service install server", "slurm cluster", "slurm node",
	// These commands do not use the cluster API for their work.
	"agent leave", "agent ready", "batch", "build-env", "context ls", "context queue", "context rename", "context rm", "context set-servers", "context use", "login", "server recover", "server restore", "setup",
}

var flagTestFiles = map[string]string{
	"job.yaml":     "command: [sleep, '1']\n",
	"service.yaml": "kind: service\nname: web\ncommand: [sleep, '1']\n",
	"queues.yaml":  "queues: [{name: vision}]\n",
	"runs.csv":     "lr\n0.1\n",
	"job.env":      "A=file\n",
	"run.log":      "text",
	"uv.lock":      "",
	"access.yaml":  "{}\n",
}

const stubFinishedJob = `job {id: "done-1" state: JOB_STATE_FAILED spec {name: "done" kind: JOB_KIND_BATCH priority: 50
	roles {name: "main" count: 1 command: "true" env {key: "A" value: "old"} secrets {name: "TOKEN" secret: "old"} secrets {name: "KEPT" secret: "kept"}}}}`

// commandResult is the result of one command line.
type commandResult struct {
	code     int
	requests []string // one "METHOD.FIELD=VALUE" for each field of each request
	output   string
	errors   string
}

var randomTextPattern = regexp.MustCompile(`\b[0-9a-f]{32}\b|\b\d+-[0-9a-f]{8}\b`) // request IDs and snapshot names

// commandRunner runs command lines against one StubServer.
type commandRunner struct {
	server      *clitest.StubServer
	app         *clibase.App
	out, errOut *clitest.LockedBuffer
	clientDir   string
}

// newCommandRunner starts a StubServer with the responses that the named command needs.
func newCommandRunner(t *testing.T, command string) *commandRunner {
	s := &clitest.StubServer{Responses: map[string]string{
		"ListJobs": `jobs {job {id: "study-1" spec {labels {key: "study" value: "lr"}}}}`,
		"GetJob":   stubFinishedJob, "WatchJob": stubFinishedJob, "SubmitJob": `job_id: "new-1"`, "Resume": clitest.StubQuarantine,
		"RevokeCredential": `credential {id: "t-1"}`, "FetchContent": `whole {}`, "SendContent": `whole {}`,
		"InspectWorkdir": `sharing: DIRECTORY_SHARING_SHARED platform: "amd64"`, "CreateJoinToken": `reusable: true`,
		"ListQueues": `queues {queue {name: "old"}}`, "RotateKey": `rotation {kind: KEY_KIND_GOSSIP}`,
	}}
	switch command {
	case "rollback":
		s.Responses["GetJob"] = clitest.StubService
	case "shell":
		s.Responses["WatchJob"], s.Responses["Exec"] = `job {state: JOB_STATE_RUNNING started_ms: 1}`, `end {}`
		s.Responses["ResolveInput"] = `artifact {version: 1}` // a build job would never finish
	}
	r := &commandRunner{server: s}
	r.app, r.out, r.errOut, r.clientDir = s.Start(t)
	return r
}

// RunCommand runs a command line in a new working directory.
func (r *commandRunner) runCommand(t *testing.T, args []string) (o commandResult) {
	s, a, out, errOut, clientDir := r.server, r.app, r.out, r.errOut, r.clientDir
	out.Reset()
	errOut.Reset()
	dir := t.TempDir()
	for name, text := range flagTestFiles {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	t.Chdir(dir)
	t.Setenv("HOME", dir)
	env := map[string]string{"LLMOS_CLIENT_DIR": clientDir, "VIRTUAL_ENV": "/venv", "PATH": "/venv/bin"}
	a.Getwd, a.LookupEnv = os.Getwd, func(name string) (string, bool) { return env[name], env[name] != "" }
	a.In = strings.NewReader("")
	if slices.Contains(args, "r.example") {
		a.In = strings.NewReader("password")
	}
	_, port, _ := strings.Cut(s.Addr, ":")
	args = slices.Clone(args)
	for i := range args {
		args[i] = strings.ReplaceAll(args[i], "PORT", port)
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	o.code = run(ctx, a, args)
	host, _ := os.Hostname()
	stable := func(text string) string {
		return randomTextPattern.ReplaceAllString(strings.NewReplacer(host+":"+dir, "DIR", clientDir, "CLIENT", dir, "DIR", ":"+port, ":PORT").Replace(text), "RANDOM")
	}
	o.output, o.errors = stable(out.String()), stable(errOut.String())
	s.Mu.Lock()
	defer s.Mu.Unlock()
	for _, c := range s.Calls {
		if c.Method == "GetStatus" { // a background call, which may not finish
			continue
		}
		o.requests = append(o.requests, c.Method, stable("server="+c.Authority))
		for _, field := range flattenMessage(c.Method, c.Request.ProtoReflect()) {
			o.requests = append(o.requests, stable(field))
		}
	}
	s.Calls = nil
	slices.Sort(o.requests)
	o.requests = slices.Compact(o.requests)
	return o
}

// flattenMessage returns one "PATH=VALUE" for each scalar in m.
func flattenMessage(path string, m protoreflect.Message) (fields []string) {
	m.Range(func(f protoreflect.FieldDescriptor, v protoreflect.Value) bool {
		path := path + "." + string(f.Name())
		add := func(v protoreflect.Value) {
			switch {
			case f.Message() != nil:
				fields = append(fields, flattenMessage(path, v.Message())...)
			case f.Name() == "manifest_sha256" || f.Name() == "size_bytes" || f.Name() == "request_digests": // depends on the host's file system
				fields = append(fields, path)
			case f.Kind() == protoreflect.BytesKind:
				fields = append(fields, fmt.Sprintf("%s=%x", path, v.Bytes()))
			default:
				fields = append(fields, path+"="+v.String())
			}
		}
		switch {
		case f.IsMap():
			v.Map().Range(func(k protoreflect.MapKey, v protoreflect.Value) bool {
				fields = append(fields, path+"."+k.String()+"="+v.String())
				return true
			})
		case f.IsList():
			for i := range v.List().Len() {
				add(v.List().Get(i))
			}
		default:
			add(v)
		}
		return true
	})
	return fields
}

// describeEffect describes how a flag changed the result. It returns "" if the flag had no effect.
func describeEffect(flag string, without, with commandResult) string {
	message, _, _ := strings.Cut(with.errors, "\n")
	missing := func(sign string, from, in []string) (diff []string) {
		for _, field := range from {
			if !slices.Contains(in, field) {
				diff = append(diff, sign+field)
			}
		}
		return diff
	}
	added, removed := missing("+", with.requests, without.requests), missing("-", without.requests, with.requests)
	switch {
	case with.code == clibase.ExitInvalid && with.errors != without.errors && strings.Contains(with.errors, "--"+flag):
		return "rejected: " + message
	case len(added) > 0:
		return strings.Join(added, " ")
	case with.code == clibase.ExitInvalid && with.errors != without.errors && len(with.requests) == 0:
		return "" // the error does not name the flag
	case with.code != without.code && with.code != clibase.ExitOK:
		return fmt.Sprintf("exit code %d", with.code)
	case len(removed) > 0:
		return strings.Join(slices.DeleteFunc(removed, func(field string) bool { return len(removed) > 4 && strings.Contains(field, ".") }), " ")
	case with.output != without.output:
		return "changes standard output"
	case with.errors != without.errors:
		return "changes standard error"
	}
	return ""
}

func TestEveryFlagHasEffectOrIsRejected(t *testing.T) {
	if testing.Short() {
		t.Skip("slow test; run make test-all")
	}
	var report strings.Builder
	for _, mode := range flagModes {
		args := strings.Fields(mode)
		cmd, _, err := CommandTree().Find(args)
		if err != nil {
			t.Fatal(err)
		}
		t.Run(mode, func(t *testing.T) {
			var rig *commandRunner
			// run adds flags after those of the mode, so that the added flags override them.
			run := func(t *testing.T, flags ...string) commandResult {
				if rig == nil || mode == "logout" { // logout deletes the credentials
					rig = newCommandRunner(t, args[0])
				}
				end := slices.Index(append(slices.Clone(args), "--"), "--")
				return rig.runCommand(t, slices.Concat(args[:end], flags, args[end:]))
			}
			plain := run(t)
			fmt.Fprintf(&report, "llmos %s: exit code %d\n", mode, plain.code)
			cmd.Flags().VisitAll(func(f *pflag.Flag) {
				arg, key := "--"+f.Name, commandName(cmd)+" --"+f.Name
				if value, known := flagValues[key]; known && f.NoOptDefVal == "" {
					arg += "=" + value
				} else if value, known := flagValues[f.Name]; known && f.NoOptDefVal == "" {
					arg += "=" + value
				} else if f.NoOptDefVal == "" {
					t.Errorf("flag --%s takes a value but has no entry in flagValues; add one", f.Name)
					return
				} else if slices.Contains(args, arg) {
					arg += "=false"
				}
				without, flags := plain, []string{arg}
				if needs := flagPrerequisites[f.Name]; needs != "" {
					if o := run(t, strings.Fields(needs)...); o.code != clibase.ExitInvalid {
						without, flags = o, append(strings.Fields(needs), arg)
					}
				}
				effect := describeEffect(f.Name, without, run(t, flags...))
				if reason := unobservedFlags[key]; effect == "" && reason != "" {
					effect = "not checked: " + reason
				}
				if effect == "" {
					t.Errorf("flag %s was silently ignored, want an effect or an error that names the flag", arg)
				}
				fmt.Fprintf(&report, "  %s: %s\n", strings.Join(flags, " "), effect)
			})
		})
	}
	clitest.CheckGolden(t, "flag_effects.golden", report.String())
}

func TestFlagEffectTestCoversEveryCommand(t *testing.T) {
	root, covered := CommandTree(), map[*cobra.Command]bool{}
	for _, mode := range flagModes {
		cmd, _, _ := root.Find(strings.Fields(mode))
		covered[cmd] = true
	}
	for _, cmd := range allCommands(root) {
		if name := commandName(cmd); cmd.HasAvailableFlags() && covered[cmd] == slices.Contains(commandsWithoutFlagModes, name) {
			t.Errorf("llmos %s must be in exactly one of flagModes and commandsWithoutFlagModes", name)
		}
	}
}

// TestDependentFlagsTakeEffectWhenCombined checks flags whose effect depends on another flag or on existing data.
func TestDependentFlagsTakeEffectWhenCombined(t *testing.T) {
	const checksum = "982d9e3eb996f559e633f4d194def3761d909f5a3b647d1a851fead67c32c9d1" // of run.log
	rig := newCommandRunner(t, "")
	rig.server.Responses["ListArtifacts"] = `artifacts {artifact {name: "file" queue: "vision"}}`
	for line, want := range map[string]string{ // a request field, or the error message
		"data push run.log file --sha256 " + checksum: "PublishArtifact",
		"data push run.log file --queue vision":       "PublishArtifact",
		"run --again done --secret TOKEN=new":         "SubmitJob.spec.roles.secrets.name=KEPT",
		"data push run.log file --queue audio": "llmos: --queue applies only to a new artifact, and file exists with another sharing setting\n" +
			"hint: omit --queue, or first run: llmos data share file --queue audio\n",
		"reserve r --for 1h --gpus 1 --dry-run -o json":     "llmos: --output json cannot be used with --dry-run, which prints only text\nhint: omit one of the flags\n",
		"server recover --data-dir none --look --seen 7/12": "llmos: --seen cannot be used with --look, which prints only this server's position\nhint: omit one of the flags\n",
		"server restore none --as-new --key k":              "llmos: --key cannot be used with --as-new, which creates a separate cluster with new keys\nhint: omit one of the flags\n",
	} {
		if o := rig.runCommand(t, strings.Fields(line)); o.errors != want && !slices.Contains(o.requests, want) {
			t.Errorf("llmos %s resulted in %+v, want the error or request field %q", line, o, want)
		}
	}
}

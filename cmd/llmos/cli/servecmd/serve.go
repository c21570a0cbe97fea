package servecmd

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	"google.golang.org/protobuf/proto"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/cmd/llmos/cli/jobsubmit"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/server/serviceupdate"
)

const explainCrashesTimeout = 10 * time.Second

// serveFlags holds the flags of `llmos serve`.
type serveFlags struct {
	conn       clibase.ConnectionFlags
	output     clibase.OutputFormat
	noWait     bool
	stopFirst  bool
	allowFewer bool
	requestID  string
	spec       jobsubmit.SpecFlags
}

// jobFlagsForServices lists the `llmos run` flags that `llmos serve` also accepts.
var jobFlagsForServices = []string{"secret", "input", "name", "role", "tasks", "gpus", "gpu-model", "gpu-share", "gpu-memory", "cpu", "memory", "disk", "image", "mount", "env", "env-file", "label", "workdir", "user",
	"code", "code-limit", "requirements", "extras", "dependency-groups", "setup", "no-environment", "queue", "priority",
	"reservation", "where", "within", "volume"}

const serveLong = `Deploy a model server or another HTTP server as a service. A service is a long-running job whose
replicas receive requests through the model gateway. Describe the service in a YAML file, or pass a
command after "--".

To serve a model, pass its URL. llmos starts vLLM, SGLang or llama.cpp, whichever the nodes have.
Arguments after "--" go to the engine.

Model URLs:
  hf://ORG/NAME                    a Hugging Face model
  artifact://NAME[:TAG|@VERSION]   an artifact (default: the latest version)
  job://JOB                        the output of a job, or of a sweep's best run
  checkpoint://JOB[@STEP]          a checkpoint (default: the latest step)

If the queue has a service with the same name, llmos replaces its replicas in a rolling update. In-flight
requests finish before a replica stops.

"llmos serve" waits until all replicas are ready, and then prints the service's URL. Ctrl-C stops
waiting but does not cancel the deployment.

For vLLM, SGLang, llama.cpp and TGI, llmos sets the port and the readiness check automatically. A
server that llmos does not configure automatically must listen on the address and the port in the
environment variables LLMOS_HOST and LLMOS_PORT_HTTP.

Example service file:
  kind: service
  command: [my-server, --host, "${LLMOS_HOST}", --port, "${LLMOS_PORT_HTTP}"]
  resources: {gpus: 1}
  service:                       # all fields in this section are optional
    replicas: 1..8               # autoscaling range; 0..8 scales to zero when idle
    models: [chat]               # model names for OpenAI clients (default: the service name)
    health: /health              # HTTP path of the readiness check
    rollout: {canary: 1, canary_time: 5m}
    scale: {outstanding: 8}      # autoscaling target: concurrent requests per replica
    traffic: {concurrency: 16}

To install the llmos server or agent as a systemd unit, see "llmos service".`

// ServeCommand returns the command llmos serve.
func ServeCommand(a *clibase.App) *cobra.Command {
	o := &serveFlags{}
	cmd := &cobra.Command{
		Use: "serve (FILE | URL | -- COMMAND [ARGUMENT...])", Short: "Deploy or update a model service", Long: serveLong,
		Example: "  llmos serve chat.yaml\n" +
			"  llmos serve hf://Qwen/Qwen3-0.6B\n" +
			"  llmos serve --name chat job://finetune\n" +
			"  llmos serve --gpus 1 -- vllm serve Qwen/Qwen3-0.6B\n" +
			"  llmos serve --name smollm2 --replicas 1..4 -- llama-server -m /models/smollm2.gguf\n" +
			"  llmos serve --name files -- sh -c 'exec python3 -m http.server --bind $LLMOS_HOST $LLMOS_PORT_HTTP'",
		Args: func(cmd *cobra.Command, args []string) error {
			if namesModel(cmd, args) {
				return nil
			}
			if cmd.ArgsLenAtDash() < 0 && len(args) > 1 {
				return clibase.InvalidInputf("llmos serve takes one job file, but got %d arguments", len(args)).Hint("to serve a command, put the command after --")
			}
			return jobsubmit.ValidateRunArgs(a, cmd, args)
		},
		RunE: func(cmd *cobra.Command, args []string) error { return runServe(a, cmd, o, args) },
	}
	flags := o.addFlags(cmd)
	o.spec.Service = jobsubmit.AddServiceSpecFlags(flags)
	jobs := pflag.NewFlagSet("", pflag.ContinueOnError)
	jobs.SortFlags = false
	o.spec.AddFlags(jobs)
	jobs.Lookup("tasks").Usage = "run `N` tasks in each replica, started together, for example to serve a model across nodes"
	jobs.Lookup("name").Usage = "give the service this `NAME`; if the queue has a service with that name, update the service (default: derived from the command or the model)"
	jobs.Lookup("gpus").Usage = "allocate `N` GPUs to each task of a replica"
	jobs.Lookup("queue").Usage = "deploy the service in `QUEUE`, such as vision/detection (default: the queue that \"llmos context queue\" shows)"
	jobs.VisitAll(func(f *pflag.Flag) {
		if slices.Contains(jobFlagsForServices, f.Name) {
			flags.AddFlag(f)
		}
	})
	return cmd
}

// AddFlags registers the flags shared by the commands that deploy a service revision.
func (f *serveFlags) addFlags(cmd *cobra.Command) *pflag.FlagSet {
	f.conn.AddFlags(cmd)
	f.output.AddFlag(cmd)
	flags := cmd.Flags()
	flags.SortFlags = false
	cmd.SetUsageFunc(jobsubmit.PrintJobCommandUsage)
	flags.BoolVar(&f.noWait, "no-wait", false, "exit without waiting for the replicas to become ready")
	flags.BoolVar(&f.stopFirst, "stop-first", false, "if a new replica fits only after all current replicas stop, stop them first (causes downtime)")
	flags.BoolVar(&f.allowFewer, "allow-fewer-replicas", false, "proceed even if the service ends with fewer ready replicas, because only some new replicas fit (implied by --stop-first)")
	flags.StringVar(&f.requestID, "request-id", "", "idempotency `KEY`: submitting again with the same key does not repeat the deployment (default: a random key)")
	return flags
}

func runServe(a *clibase.App, cmd *cobra.Command, o *serveFlags, args []string) error {
	if namesModel(cmd, args) {
		return serveModel(a, cmd, o, args[0], args[1:])
	}
	b, err := jobsubmit.LoadSubmission(a, cmd, &o.spec, args)
	if err != nil {
		return err
	}
	spec := b.Specs[0]
	if spec.Kind != pb.JobKind_JOB_KIND_SERVICE {
		return clibase.InvalidInputf("%s describes a batch job, not a service", args[0]).Hint("add kind: service to the file, or submit the batch job with: llmos run FILE")
	}
	shown := proto.CloneOf(spec)
	if !cmd.Flags().Changed("replicas") {
		b.UnsetDefaultReplicas()
	}
	s, err := a.OpenSession(cmd.Context(), &o.conn)
	if err != nil {
		return err
	}
	defer s.SaveAndClose()
	p := jobsubmit.NewJobPreparer(a, s, &o.spec, o.conn.Timeout)
	p.HasRequestID = o.requestID != ""
	p.LocateError = b.AddErrorLocation
	if err := p.PrepareJobs(cmd.Context(), spec); err != nil {
		return err
	}
	b.Digests = p.Digests
	if p.HasRequestID {
		if err := p.CheckRetry(cmd.Context(), o.requestID, spec, b.Digests[spec]); err != nil {
			return err
		}
	}
	return deployServiceRevision(cmd.Context(), a, s, o, b, shown)
}

// deployServiceRevision submits a new revision, waits for the rollout and prints the service's
// endpoints. shown is the spec to display, which keeps the default replica count that the submitted
// spec omits.
func deployServiceRevision(ctx context.Context, a *clibase.App, s *clibase.Session, o *serveFlags, b *jobsubmit.Submission,
	shown *pb.JobSpec) error {
	callCtx, cancel := context.WithTimeout(ctx, o.conn.Timeout)
	defer cancel()
	gap, err := serviceupdate.PredictDowntime(callCtx, s, b.Specs[0].Name, b.Specs[0])
	if gap != nil && !o.stopFirst {
		err = confirmDowntime(gap, a.In, a.MessageErrOut(), a.ErrTTY)
	}
	if err != nil {
		return s.DiagnoseError(err)
	}
	resp, err := submitService(ctx, a, s, o, b)
	if cost := clibase.ConflictAt(err, serviceupdate.AllowFewerField); cost != "" {
		if !clibase.CanPrompt(a.In, a.ErrTTY) || !clibase.PromptToContinue(a.In, a.MessageErrOut(), cost) {
			return fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "%s", cost).
				Hint("no changes were made; free more capacity, or to accept the loss, add --allow-fewer-replicas")
		}
		o.allowFewer = true
		resp, err = submitService(ctx, a, s, o, b)
	}
	if err != nil {
		return b.AddErrorLocation(err, 0)
	}
	if o.stopFirst || gap != nil {
		err = serviceupdate.AcceptDowntime(ctx, s, resp)
	}
	a.PrintWarnings(resp.Warnings)
	out := ServiceEndpoints{JobID: resp.JobId, Revision: resp.Revision}
	if err == nil && !o.noWait {
		err = WaitForServiceReady(ctx, a, s, shown, resp, &out)
	}
	if err != nil {
		return err
	}
	if metric := shown.GetService().GetScale().GetMetric(); metric != "" && !o.noWait && isScaleMetricMissing(ctx, s, resp.JobId) {
		a.PrintWarnings([]string{"no replica exports the metric " + metric + ", so the service cannot scale on it; check service.scale.metric against the names on the replicas' /metrics page"})
	}
	return showServiceEndpoints(ctx, a, s, o, shown, out)
}

func submitService(ctx context.Context, a *clibase.App, s *clibase.Session, o *serveFlags,
	b *jobsubmit.Submission) (*pb.SubmitJobResponse, error) {
	spec := b.Specs[0]
	if o.requestID == "" {
		o.requestID = clibase.NewRequestID()
	}
	ctx, cancel := context.WithTimeout(ctx, o.conn.Timeout)
	defer cancel()
	req := &pb.SubmitJobRequest{RequestId: o.requestID, RequestDigests: b.Digests[spec], Spec: spec, Update: true}
	req.AllowFewerReplicas = o.allowFewer || o.stopFirst
	resp, err := s.SubmitJob(ctx, req)
	if err == nil {
		return resp, nil
	}
	f := fault.From(err)
	if k := f.Fault.Kind; k == pb.ErrorKind_ERROR_KIND_UNKNOWN || k == pb.ErrorKind_ERROR_KIND_TIMEOUT {
		_ = f.Hint("the service may have been deployed; you can safely run the same command again")
	}
	return nil, s.DiagnoseError(f)
}

// ErrServiceReady stops the watch when the service is ready.
var ErrServiceReady = errors.New("the service is ready")

// WaitForServiceReady waits for the rollout to complete and copies the actual replica range into
// shown and the replica counts into out. An interrupt ends the wait, but not the rollout.
func WaitForServiceReady(ctx context.Context, a *clibase.App, s *clibase.Session, shown *pb.JobSpec, resp *pb.SubmitJobResponse,
	out *ServiceEndpoints) error {
	u := &RolloutStatusFormatter{tty: a.ErrTTY, revision: resp.Revision, blocked: resp.UpdateBlocked}
	w := &clibase.StatusPrinter{A: a, Formatter: u, UseStatusLine: a.ErrTTY}
	stopDrawing := w.StartRedrawLoop()
	err := s.WatchJob(ctx, resp.JobId, func(v *pb.JobView) error {
		w.Update(v)
		if u.Done {
			if has := v.GetJob().GetSpec().GetService(); has != nil {
				shown.Service.ReplicasMin, shown.Service.ReplicasMax = has.ReplicasMin, has.ReplicasMax
			}
			return ErrServiceReady
		}
		return u.Err()
	})
	stopDrawing()
	switch {
	case errors.Is(err, ErrServiceReady):
		if ready, wanted := u.CountReadyReplicas(); ready < wanted {
			out.ReadyReplicas = ready
			out.DesiredReplicas = wanted
			a.PrintWarnings([]string{fmt.Sprintf("the update is complete, but only %d of %d replicas are ready; for the cause, run: llmos why %s", ready, wanted, resp.JobId)})
		}
		return nil
	case ctx.Err() != nil:
		a.Eprintf("detached; the deployment of %s continues\n  llmos why %s   # show the status\n  llmos stop %s  # stop the service\n", resp.JobId, resp.JobId, resp.JobId)
		return clibase.ExitStatus(clibase.ExitInterrupted)
	case u.crashing:
		return explainCrashes(ctx, s, resp.JobId, u.failure)
	case err == nil: // the watch ended because the service finished
		return fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "%s was stopped before it was ready", resp.JobId).Hint("for details, run: llmos why %s", resp.JobId)
	}
	return s.DiagnoseError(err)
}

// explainCrashes adds the server's explanation to the failure of a service, if one is available.
func explainCrashes(ctx context.Context, s *clibase.Session, serviceID string, failure *fault.Error) error {
	ctx, cancel := context.WithTimeout(ctx, explainCrashesTimeout)
	defer cancel()
	if x, err := s.ExplainJob(ctx, &pb.ExplainJobRequest{JobId: serviceID}); err == nil {
		failure.Fault.Message += "; " + clibase.SanitizeLine(x.Reason)
		failure.Fault.Hint = cmp.Or(clibase.SanitizeLine(x.Remedy), failure.Fault.Hint)
	}
	return failure
}

// ServiceEndpoints is the output of `llmos serve -o json`.
type ServiceEndpoints struct {
	JobID    string   `json:"job_id"`
	Revision uint64   `json:"revision"`
	BaseURL  string   `json:"base_url"` // for OpenAI clients; empty if no gateway is known
	URL      string   `json:"url"`      // for other HTTP clients
	Models   []string `json:"models"`
	// CACertificate is set if the URLs need the cluster's CA. The format is PEM.
	CACertificate string `json:"ca_certificate,omitempty"`
	// The counts are set only if the update ended with fewer ready replicas than requested.
	ReadyReplicas   int32 `json:"ready_replicas,omitempty"`
	DesiredReplicas int32 `json:"desired_replicas,omitempty"`

	ready   bool
	gateway gatewayAccess
}

// showServiceEndpoints prints the URLs at which clients reach the service.
func showServiceEndpoints(ctx context.Context, a *clibase.App, s *clibase.Session, o *serveFlags, spec *pb.JobSpec,
	out ServiceEndpoints) error {
	ctx, cancel := context.WithTimeout(ctx, o.conn.Timeout)
	defer cancel()
	out.Models = spec.GetService().GetModels()
	out.ready = !o.noWait
	if len(out.Models) == 0 {
		out.Models = []string{spec.Name}
	}
	if out.gateway = findGatewayAccess(ctx, s); out.gateway.url != "" {
		out.BaseURL, out.URL = out.gateway.url+"/v1", out.gateway.url+"/services/"+spec.Name+"/"
		out.CACertificate = out.gateway.caPEM
	}
	if o.output.JSON {
		return json.NewEncoder(a.Out).Encode(out)
	}
	a.Printf("%s\n", formatServiceUsage(a.StdoutColorizer(), spec, out))
	return nil
}

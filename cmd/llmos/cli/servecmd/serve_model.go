package servecmd

import (
	"cmp"
	"context"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/proto"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/cmd/llmos/cli/jobsubmit"
	"llmos/cmd/llmos/submit"
	"llmos/proto/fault"
	"llmos/proto/importsource"
	"llmos/proto/inference"
	pb "llmos/proto/llmos/v1"
	"llmos/server/jobspec"
)

// This file implements `llmos serve URL`.

const (
	servedModelDir       = "model" // in the inputs directory
	engineProbeTimeLimit = 30 * time.Minute
	maxEngineProbeBytes  = 64 << 10
)

// namesModel reports whether the only argument before "--" is the URL of a model.
func namesModel(cmd *cobra.Command, args []string) bool {
	dash := cmd.ArgsLenAtDash()
	return (dash == 1 || dash < 0 && len(args) == 1) && strings.Contains(args[0], "://")
}

// modelSource is a parsed model URL.
type modelSource struct {
	input     string // the source of the model's input; locate can replace the input's reference
	modelName string // the default name for clients; empty means the service's name

	// locate returns the model's place in the service's first input, and the default service name.
	locate func(context.Context, *modelPreparer, *pb.JobSpec) (inference.StagedModel, string, error)
}

func parseModelSource(url string) (*modelSource, error) {
	if importsource.IsHub(url) {
		return parseHubModelSource(url)
	}
	scheme, ref, err := parseStoredModelURL(url)
	if err != nil {
		return nil, err
	}
	locate := func(ctx context.Context, p *modelPreparer, spec *pb.JobSpec) (inference.StagedModel, string, error) {
		resolver := storedModelResolver{modelPreparer: p, queue: cmp.Or(spec.Queue, clibase.DefaultQueueName)}
		model, err := resolver.resolve(ctx, scheme, ref)
		if err != nil {
			return inference.StagedModel{}, "", err
		}
		p.Notify("using the model in %s", model)
		spec.Roles[0].Inputs[0].Artifact = model.ref
		return model.staged, model.serviceName, nil
	}
	return &modelSource{input: jobspec.ArtifactScheme + ref.Name, locate: locate}, nil
}

func parseHubModelSource(url string) (*modelSource, error) {
	repo, err := importsource.ParseRepo(url)
	if err != nil {
		return nil, err
	}
	if repo.Dataset {
		return nil, clibase.InvalidInputf("%s is a dataset, not a model", url).Hint("use hf://ORG/NAME")
	}
	locate := func(ctx context.Context, p *modelPreparer, spec *pb.JobSpec) (inference.StagedModel, string, error) {
		model, err := p.locateHubModel(ctx, spec)
		return model, repo.Name, err
	}
	return &modelSource{input: url, modelName: repo.ID(), locate: locate}, nil
}

// serveModel deploys a service that runs an installed inference engine on the model at url.
func serveModel(a *clibase.App, cmd *cobra.Command, o *serveFlags, url string, engineArgs []string) error {
	ctx, flags := cmd.Context(), &o.spec
	source, err := parseModelSource(url)
	if err != nil {
		return err
	}
	flags.Inputs = append([]string{servedModelDir + "=" + source.input}, flags.Inputs...)
	cmd.Flags().Lookup("input").Changed = true
	// The command is a placeholder until the engine is known.
	spec, err := jobsubmit.SpecFromCommandLine(a, cmd.Flags(), flags, []string{"true"})
	if err != nil {
		return err
	}
	role, service := spec.Roles[0], spec.Service
	if local := flags.Sources.Projects[role]; flags.Workdir == "" && flags.Project.Code == "" && flags.Project.Requirements == "" && !local.SelectsPackages() {
		role.Workdir, local.Dir = "", ""
		flags.Sources.Projects[role] = local
	}
	s, err := a.OpenSession(ctx, &o.conn)
	if err != nil {
		return err
	}
	defer s.SaveAndClose()
	p := &modelPreparer{Preparer: jobsubmit.NewJobPreparer(a, s, flags, o.conn.Timeout), s: s}
	p.WaitForBuilds = true
	p.HasRequestID = o.requestID != ""
	p.ResolveQueue(ctx, spec)
	model, defaultName, err := source.locate(ctx, p, spec)
	if err != nil {
		return s.DiagnoseError(err)
	}
	if !cmd.Flags().Changed("name") {
		spec.Name = jobspec.ServiceNameFromCommand([]string{"vllm", "serve", defaultName})
	}
	if len(service.Models) == 0 {
		service.Models = []string{cmp.Or(source.modelName, spec.Name)}
	}
	model.Names = service.Models
	if err := p.setModelCommand(ctx, spec, url, model, !cmd.Flags().Changed("gpus"), engineArgs); err != nil {
		return s.DiagnoseError(err)
	}
	jobspec.ApplyDefaults(spec)
	if err := jobsubmit.ValidateSpec(spec, nil); err != nil {
		return err
	}
	b, shown := &jobsubmit.Submission{Specs: []*pb.JobSpec{spec}}, proto.CloneOf(spec)
	if !cmd.Flags().Changed("replicas") {
		b.UnsetDefaultReplicas()
	}
	if err := p.PrepareJobs(ctx, spec); err != nil {
		return err
	}
	b.Digests = p.Digests
	return deployServiceRevision(ctx, a, s, o, b, shown)
}

// modelPreparer prepares the service for a model URL.
type modelPreparer struct {
	*submit.Preparer
	s *clibase.Session
}

// locateHubModel returns the place of the model in the service's first input, which is a hub repository.
func (p *modelPreparer) locateHubModel(ctx context.Context, spec *pb.JobSpec) (inference.StagedModel, error) {
	remote, err := p.InputResolver().Describe(ctx, spec, spec.Roles[0], p.Sources.Imports[0])
	if err != nil {
		return inference.StagedModel{}, err
	}
	model := inference.StagedModel{Dir: servedModelDir, GGUFFile: remote.GgufFile}
	if model.GGUFFile == "" {
		model.Dir = path.Join(model.Dir, remote.GetHubSelection().GetDirectory())
	}
	return model, nil
}

// setModelCommand selects an engine for the model from url, and sets the command. If defaultGPU is true
// and the nodes have GPUs, each task gets one.
func (p *modelPreparer) setModelCommand(ctx context.Context, spec *pb.JobSpec, url string, model inference.StagedModel, defaultGPU bool, engineArgs []string) (err error) {
	role := spec.Roles[0]
	if defaultGPU && role.Resources.Gpus == 0 {
		callCtx, cancel := context.WithTimeout(ctx, p.Timeout)
		defer cancel()
		nodes, err := p.s.InspectWorkdir(callCtx, &pb.InspectWorkdirRequest{Queue: spec.Queue, Where: spec.GetPlacement().GetWhere(), Gpus: true})
		if err != nil {
			return err
		}
		if nodes.Platform != "" {
			role.Resources.Gpus = 1
		}
	}
	engine, usable := spec.Service.Engine, model.Engines()
	if engine != "" && !slices.Contains(usable, engine) {
		return clibase.InvalidInputf("llmos cannot start the engine %s for %s", engine, url).Hint("use --engine %s, or pass the engine's command after -- and the model with --input", strings.Join(usable, " or "))
	}
	if engine == "" {
		if engine, err = p.findEngine(ctx, spec, usable); err != nil {
			return err
		}
	}
	if engine == "" {
		return fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "the nodes have no inference engine for %s, which needs %s", url, strings.Join(usable, " or ")).
			Hint("install the engine on the nodes, select an image that has it with --image, or select the nodes that have it with --where")
	}
	role.Command, spec.Service.Traffic = model.Command(engine, role.Resources.Gpus, engineArgs), nil
	return nil
}

// findEngine returns the first of engines that a task of the service could start, or "". Only a job can
// tell, because the answer depends on the task's user, image and environment.
func (p *modelPreparer) findEngine(ctx context.Context, service *pb.JobSpec, engines []string) (string, error) {
	own := proto.CloneOf(service.Roles[0])
	role := &pb.RoleSpec{Name: own.Name, Count: 1, Command: []string{"/bin/sh", "-c", inference.FindEnginesScript()}, Image: own.Image, Mounts: own.Mounts,
		User: own.User, Workdir: own.Workdir, Env: own.Env, Secrets: own.Secrets}
	for name, value := range role.Env {
		if name != "PATH" && strings.Contains(value, "${") { // the probe has no ports or inputs
			delete(role.Env, name)
		}
	}
	probe := &pb.JobSpec{GenerateName: jobspec.EngineProbeName, Kind: pb.JobKind_JOB_KIND_BATCH,
		Queue: service.Queue, Priority: service.Priority, Reservation: service.Reservation,
		Framework: pb.Framework_FRAMEWORK_NONE, TimeLimitMs: engineProbeTimeLimit.Milliseconds(), Placement: &pb.PlacementSpec{Where: service.GetPlacement().GetWhere()}, Roles: []*pb.RoleSpec{role}}
	if own.Resources.Gpus > 0 { // the probe needs a node with GPUs, but must not wait for a free one
		jobspec.AddNodeCondition(probe, "gpu_model")
	}
	p.Sources.Projects[role] = p.Sources.Projects[service.Roles[0]]
	if err := p.PrepareJobs(ctx, probe); err != nil {
		return "", err
	}
	callCtx, cancel := context.WithTimeout(ctx, p.Timeout)
	defer cancel()
	resp, err := p.s.SubmitJob(callCtx, &pb.SubmitJobRequest{RequestId: clibase.NewRequestID(), Spec: probe})
	if err != nil {
		return "", err
	}
	p.Notify("looking for an inference engine in job %s", resp.JobId)
	var job *pb.Job
	if err := p.s.WatchJob(ctx, resp.JobId, func(v *pb.JobView) error { job = v.Job; return nil }); err != nil {
		return "", err
	}
	if job.GetState() != pb.JobState_JOB_STATE_SUCCEEDED {
		return "", fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "cannot look for an inference engine: job %s: %s", resp.JobId, job.GetReason()).Hint("for details, run: llmos why %s", resp.JobId)
	}
	var output []byte
	err = p.s.ReadLogs(ctx, &pb.ReadLogsRequest{JobId: resp.JobId}, func(c *pb.LogChunk) error {
		output = append(output, c.Data[:min(len(c.Data), maxEngineProbeBytes-len(output))]...)
		return nil
	})
	for _, engine := range engines {
		if slices.Contains(strings.Fields(string(output)), engine) {
			return engine, nil
		}
	}
	return "", err
}

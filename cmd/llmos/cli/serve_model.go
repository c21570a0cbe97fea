package cli

import (
	"cmp"
	"context"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/proto"

	"llmos/proto/fault"
	"llmos/proto/importsource"
	"llmos/proto/inference"
	pb "llmos/proto/llmos/v1"
	"llmos/server/jobspec"
)

// This file implements `llmos serve hf://ORG/NAME`.

const (
	servedModelDir       = "model" // in the inputs directory
	engineProbeTimeLimit = 30 * time.Minute
	maxEngineProbeBytes  = 64 << 10
)

// namesHubModel reports whether the only argument before "--" is a hub repository.
func namesHubModel(cmd *cobra.Command, args []string) bool {
	dash := cmd.ArgsLenAtDash()
	return (dash == 1 || dash < 0 && len(args) == 1) && importsource.IsHub(args[0])
}

// serveHubModel deploys a service that runs an installed inference engine on a hub repository.
func (a *app) serveHubModel(cmd *cobra.Command, o *serveFlags, url string, engineArgs []string) error {
	ctx, flags := cmd.Context(), &o.spec
	repo, err := importsource.ParseRepo(url)
	if err != nil {
		return err
	}
	if repo.Dataset {
		return invalidInputf("%s is a dataset, not a model", url).Hint("use hf://ORG/NAME")
	}
	flags.inputs = append([]string{servedModelDir + "=" + url}, flags.inputs...)
	cmd.Flags().Lookup("input").Changed = true
	// The command is a placeholder until the engine is known.
	spec, err := a.specFromCommandLine(cmd.Flags(), flags, []string{"true"})
	if err != nil {
		return err
	}
	role, service := spec.Roles[0], spec.Service
	if !cmd.Flags().Changed("name") {
		spec.Name = jobspec.ServiceNameFromCommand([]string{"vllm", "serve", repo.Name})
	}
	if local := flags.projects[role]; flags.workdir == "" && flags.project.code == "" && flags.project.requirements == "" && !local.SelectsPackages() {
		role.Workdir, local.Dir = "", ""
		flags.projects[role] = local
	}
	if len(service.Models) == 0 {
		service.Models = []string{repo.ID()}
	}
	s, err := a.openSession(ctx, &o.conn)
	if err != nil {
		return err
	}
	defer s.close()
	p := &jobPreparer{a: a, s: s, flags: flags, timeout: o.conn.timeout, waitForBuilds: true}
	p.resolveQueue(ctx, spec)
	if err := p.setModelCommand(ctx, spec, !cmd.Flags().Changed("gpus"), engineArgs); err != nil {
		return s.diagnoseError(err)
	}
	jobspec.ApplyDefaults(spec)
	if err := validateSpec(spec, nil); err != nil {
		return err
	}
	b, shown := &submission{specs: []*pb.JobSpec{spec}}, proto.CloneOf(spec)
	if !cmd.Flags().Changed("replicas") {
		b.unsetDefaultReplicas()
	}
	if err := p.prepareJobs(ctx, spec); err != nil {
		return err
	}
	return a.deployServiceRevision(ctx, s, o, b, shown)
}

// setModelCommand selects an engine for the model in the service's first input, and sets the command. If
// defaultGPU is true and the nodes have GPUs, each task gets one.
func (p *jobPreparer) setModelCommand(ctx context.Context, spec *pb.JobSpec, defaultGPU bool, engineArgs []string) error {
	role, queue, input := spec.Roles[0], cmp.Or(spec.Queue, defaultQueueName), p.flags.imports[0]
	remote, err := p.resolveImport(ctx, jobspec.QueueArtifactName(queue, input.Input.Artifact.Name), p.newInputFetch(spec, role, queue, input))
	if err != nil {
		return err
	}
	if defaultGPU && role.Resources.Gpus == 0 {
		callCtx, cancel := context.WithTimeout(ctx, p.timeout)
		defer cancel()
		nodes, err := p.s.InspectWorkdir(callCtx, &pb.InspectWorkdirRequest{Queue: spec.Queue, Where: spec.GetPlacement().GetWhere(), Gpus: true})
		if err != nil {
			return err
		}
		if nodes.Platform != "" {
			role.Resources.Gpus = 1
		}
	}
	model := inference.StagedModel{Dir: servedModelDir, GGUFFile: remote.GgufFile, Names: spec.Service.Models}
	if model.GGUFFile == "" {
		model.Dir = path.Join(model.Dir, remote.GetHubSelection().GetDirectory())
	}
	engine, usable := spec.Service.Engine, model.Engines()
	if engine != "" && !slices.Contains(usable, engine) {
		return invalidInputf("llmos cannot start the engine %s for %s", engine, input.URL).Hint("use --engine %s, or pass the engine's command after -- and the model with --input", strings.Join(usable, " or "))
	}
	if engine == "" {
		if engine, err = p.findEngine(ctx, spec, usable); err != nil {
			return err
		}
	}
	if engine == "" {
		return fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "the nodes have no inference engine for %s, which needs %s", input.URL, strings.Join(usable, " or ")).
			Hint("install the engine on the nodes, select an image that has it with --image, or select the nodes that have it with --where")
	}
	role.Command, spec.Service.Traffic = model.Command(engine, role.Resources.Gpus, engineArgs), nil
	return nil
}

// findEngine returns the first of engines that a task of the service could start, or "". Only a job can
// tell, because the answer depends on the task's user, image and environment.
func (p *jobPreparer) findEngine(ctx context.Context, service *pb.JobSpec, engines []string) (string, error) {
	own := proto.CloneOf(service.Roles[0])
	role := &pb.RoleSpec{Name: own.Name, Count: 1, Command: []string{"/bin/sh", "-c", inference.FindEnginesScript()}, Image: own.Image, Mounts: own.Mounts,
		User: own.User, Workdir: own.Workdir, Env: own.Env, Secrets: own.Secrets}
	for name, value := range role.Env {
		if name != "PATH" && strings.Contains(value, "${") { // the probe has no ports or inputs
			delete(role.Env, name)
		}
	}
	probe := &pb.JobSpec{GenerateName: "find-engine", Kind: pb.JobKind_JOB_KIND_BATCH, Queue: service.Queue, Priority: service.Priority, Reservation: service.Reservation,
		Framework: pb.Framework_FRAMEWORK_NONE, TimeLimitMs: engineProbeTimeLimit.Milliseconds(), Placement: &pb.PlacementSpec{Where: service.GetPlacement().GetWhere()}, Roles: []*pb.RoleSpec{role}}
	if own.Resources.Gpus > 0 { // the probe needs a node with GPUs, but must not wait for a free one
		jobspec.AddNodeCondition(probe, "gpu_model")
	}
	p.flags.projects[role] = p.flags.projects[service.Roles[0]]
	if err := p.prepareJobs(ctx, probe); err != nil {
		return "", err
	}
	callCtx, cancel := context.WithTimeout(ctx, p.timeout)
	defer cancel()
	resp, err := p.s.SubmitJob(callCtx, &pb.SubmitJobRequest{RequestId: newRequestID(), Spec: probe})
	if err != nil {
		return "", err
	}
	p.notify("looking for an inference engine in job %s", resp.JobId)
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

package slurmcli

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"llmos/proto/client"
	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/slurm"
	"llmos/proto/taskconventions"
	"llmos/server/jobinput"
	"llmos/server/jobspec"
)

// This file builds the spec of a job from the options of sbatch, salloc or srun.

// stopGrace is the time between SIGTERM and SIGKILL, as in Slurm's default configuration.
const stopGrace = 30 * time.Second

// unstoredOptions can contain secrets, or concern only the submitting command.
var unstoredOptions = []string{"wrap", "export", "parsable", "quiet", "verbose", "wait", "test-only", "mail-user"}

// reservedFields are the job file fields that Slurm's options determine, or that a Slurm job cannot
// have.
var reservedFields = []string{"name", "kind", "command", "args", "roles", "count", "tasks", "resources", "env", "workdir", "user", "ports", "stop_signal", "framework", "may", "array", "sweep",
	"cron", "service", "services", "code", "environment", "on_failure", "spares", "warn_before", "warn_signal", "one_per_node", "whole_node", "idle_after"}

// parseFields returns a spec with the fields in a script's #LLMOS lines.
func parseFields(fields, dir string) (*pb.JobSpec, error) {
	for i, line := range strings.Split(fields, "\n") {
		if name, _, _ := strings.Cut(line, ":"); slices.Contains(reservedFields, strings.Trim(strings.TrimRight(name, " "), `"'`)) {
			return nil, fmt.Errorf("line %d of the batch script: a Slurm job cannot set the field %s; use #SBATCH options or a job file", i+1, name)
		}
	}
	spec, err := jobspec.Parse(filepath.Join(dir, "job.yaml"), fmt.Appendf(nil, "%scommand: [slurm]\nframework: none\nworkdir: %q\n", fields, dir))
	if err != nil {
		return nil, fmt.Errorf("invalid #LLMOS field in the batch script: %w", err)
	}
	return spec, nil
}

// newSpec returns the part of a job's spec that does not depend on the cluster. It adds the working
// directory to v.
func (c *command) newSpec(v slurm.Values, fields string) (spec *pb.JobSpec, r slurm.Resources, err error) {
	cwd, err := os.Getwd()
	if err != nil {
		return nil, r, fmt.Errorf("cannot determine the working directory: %w", err)
	}
	if !filepath.IsAbs(v["chdir"]) {
		v["chdir"] = filepath.Join(cwd, v["chdir"])
	}
	spec = &pb.JobSpec{Kind: pb.JobKind_JOB_KIND_BATCH, Priority: limits.DefaultPriority, Roles: []*pb.RoleSpec{{Name: jobspec.DefaultRoleName}}}
	if fields != "" {
		if spec, err = parseFields(fields, v["chdir"]); err != nil {
			return nil, r, err
		}
	}
	if r, err = slurm.ParseResources(v); err != nil {
		return nil, r, err
	}
	if _, _, err := slurm.MailEvents(v); err != nil {
		return nil, r, err
	}
	host, _ := os.Hostname()
	spec.Slurm = &pb.SlurmSpec{Batch: c.kind == slurm.Sbatch, User: cmp.Or(v["uid"], c.userName()), Uid: uint32(os.Getuid()), Gid: uint32(os.Getgid()), SubmitHost: host, SubmitDir: cwd}
	spec.GenerateName = jobspec.NameFromText(strings.TrimSuffix(strings.TrimSuffix(strings.TrimSuffix(v["job-name"], ".sh"), ".sbatch"), ".slurm"))
	spec.Framework, spec.May = pb.Framework_FRAMEWORK_NONE, []string{taskconventions.PermissionManage}
	role := spec.Roles[0]
	role.Command, role.Ports = []string{"${LLMOS_PROGRAM}", slurm.NodeCommand}, []string{slurm.PortName}
	role.GraceMs = cmp.Or(role.GraceMs, stopGrace.Milliseconds())
	if spec.Slurm.Batch {
		role.Workdir = v["chdir"]
	} else {
		spec.NoRequeue = true // srun and salloc exit when the first attempt ends
	}
	return spec, r, slurm.ApplyScheduling(spec, v, c.now)
}

// buildSpec returns the complete spec for the options in v and the #LLMOS fields.
func (c *command) buildSpec(ctx context.Context, v slurm.Values, fields string) (*pb.JobSpec, error) {
	v = maps.Clone(v)
	spec, r, err := c.newSpec(v, fields)
	if err != nil {
		return nil, err
	}
	listed, err := c.listNodes(ctx, nil)
	if err != nil {
		return nil, err
	}
	nodes := append(listed.Nodes, c.listPlannedNodes(ctx)...)
	selection := &nodeSelection{nodes: nodes}
	queue, err := c.selectPartition(ctx, v, selection)
	if err == nil {
		err = cmp.Or(selection.selectByFeatures(v["constraint"], nodes), selection.selectByName(v, nodes, &r))
	}
	if err != nil {
		return nil, err
	}
	if err := mountResultDirs(spec.Roles[0], v, selection.nodes); err != nil {
		return nil, err
	}
	spec.Queue = cmp.Or(queue, spec.Queue, c.cluster.ContextQueue)
	shares, models, err := layOut(r, selection)
	if err != nil {
		//lint:ignore ST1005 Slurm's words
		return nil, fmt.Errorf("Requested node configuration is not available: %w", err)
	}
	if len(shares) < r.MinNodes {
		c.notef("Warning: can't run %d processes on %d nodes, setting nnodes to %d", r.Tasks, r.MinNodes, len(shares))
	}
	tasks := setRoles(spec, shares, models)
	if r.CountsTasks() {
		v["ntasks"] = strconv.Itoa(tasks)
	}
	p := cmp.Or(spec.Placement, &pb.PlacementSpec{})
	p.Where = allOf(append(selection.conditions, p.Where))
	p.OnePerNode = len(shares) > 1
	p.WholeNode = slurm.TakesWholeNodes(v)
	if v.Has("exclusive") && !p.WholeNode {
		c.notef("warning: --exclusive=%s has no effect in llmos, so other users' jobs can share the nodes; for whole nodes, use --exclusive", v["exclusive"])
	}
	if proto.Size(p) > 0 {
		spec.Placement = p
	}
	if !v.Has("test-only") {
		c.setNotify(ctx, spec, v)
	}
	maps.DeleteFunc(v, func(name, _ string) bool { return slices.Contains(unstoredOptions, name) })
	for name, value := range v {
		v[name] = strings.ToValidUTF8(value, "?")
	}
	spec.Slurm.Options = v
	return spec, nil
}

// layOut divides a job among the selected nodes. models is empty if the job accepts any GPU.
func layOut(r slurm.Resources, s *nodeSelection) (shares []slurm.Share, models []string, err error) {
	if r.GPUType != "" {
		if models, err = s.gpuModels(r.GPUType); err != nil {
			return nil, nil, err
		}
	}
	capacities := make([]slurm.Capacity, len(s.nodes))
	for i, n := range s.nodes {
		if capacities[i] = capacityOf(n, models); !slurm.IsSchedulable(n.Node) {
			capacities[i].Free = slurm.Share{}
		}
	}
	shares, err = slurm.LayOutJob(r, capacities)
	return shares, models, err
}

// setRoles replaces the only role of spec with one role for each size of share. It returns the number
// of Slurm tasks.
func setRoles(spec *pb.JobSpec, shares []slurm.Share, models []string) (tasks int) {
	template := spec.Roles[0]
	spec.Roles = nil
	for i, s := range shares {
		if tasks += s.Tasks; i == 0 || s != shares[i-1] {
			role := proto.CloneOf(template)
			role.Count, role.Resources = 0, &pb.Resources{CpuMilli: int64(s.CPUs) * 1000, MemoryBytes: s.Memory * mib, Gpus: int32(s.GPUs)}
			if len(models) > 0 && s.GPUs > 0 {
				jobspec.SetGPUModels(role.Resources, models)
			}
			if i > 0 {
				role.Name, role.Outputs = fmt.Sprintf("%s-%d", template.Name, len(spec.Roles)+1), nil
			}
			spec.Roles, spec.Slurm.RoleTasks = append(spec.Roles, role), append(spec.Slurm.RoleTasks, int32(s.Tasks))
		}
		spec.Roles[len(spec.Roles)-1].Count++
	}
	return tasks
}

// setNotify applies --mail-type. A job is still submitted if it can have no notifications.
func (c *command) setNotify(ctx context.Context, spec *pb.JobSpec, v slurm.Values) {
	events, ignored, _ := slurm.MailEvents(v) // newSpec has checked the option
	if len(ignored) > 0 {
		c.notef("--mail-type=%s has no effect in llmos", strings.Join(ignored, ","))
	}
	if len(events) == 0 || spec.Notify != nil {
		return
	}
	name, err := c.findDestination(ctx, v["mail-user"])
	if err != nil {
		c.notef("warning: the job will send no mail: %v", err)
		return
	}
	spec.Notify = &pb.JobNotify{Destination: name, Events: events}
}

// findDestination returns the notification destination for --mail-user. It creates a destination for a
// new email address.
func (c *command) findDestination(ctx context.Context, recipient string) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	api := pb.NewNotifyServiceClient(c.cluster.Client)
	resp, err := api.ListDestinations(ctx, &pb.ListDestinationsRequest{})
	if err != nil {
		return "", err
	}
	isAddress, generated := strings.Contains(recipient, "@"), fmt.Sprintf("mail-%.4x", sha256.Sum256([]byte(recipient)))
	for _, d := range resp.Destinations {
		if d.Name == recipient || d.Name == generated || d.Kind == pb.DestinationKind_DESTINATION_KIND_EMAIL && (!isAddress || d.Receiver == recipient) {
			return d.Name, nil
		}
	}
	if !isAddress {
		return "", errors.New("you have no email destination; set --mail-user to your address")
	}
	_, err = api.AddDestination(ctx, &pb.AddDestinationRequest{Name: generated, Kind: pb.DestinationKind_DESTINATION_KIND_EMAIL, Address: recipient})
	return generated, withoutField(err)
}

// submit submits a job, or with --test-only reports when the job would start and returns exitCode(0).
func (c *command) submit(ctx context.Context, v slurm.Values, spec *pb.JobSpec, payload []byte) (*pb.SubmitJobResponse, error) {
	if v.Has("test-only") {
		return nil, c.printPlan(ctx, spec)
	}
	return call(ctx, c, (*client.Client).SubmitJob, &pb.SubmitJobRequest{Spec: spec, Payload: payload})
}

func (c *command) printPlan(ctx context.Context, spec *pb.JobSpec) error {
	plan, err := call(ctx, c, (*client.Client).PlanJob, &pb.PlanJobRequest{Spec: spec})
	if err != nil {
		return err
	}
	var hosts []string
	for _, t := range plan.Tasks {
		hosts = append(hosts, t.NodeName)
	}
	if plan.StartsNow {
		c.notef("Job 0 to start at %s using %d processors on nodes %s in partition %s", c.now.Format(slurm.TimeLayout), totalShare(spec).CPUs, slurm.FoldHosts(hosts),
			slurm.Partition(spec.Slurm.Options, cmp.Or(spec.Queue, jobinput.DefaultQueueName)))
	} else {
		c.notef("the job is valid, and would wait: %s", plan.Explanation.GetReason())
	}
	return exitCode(0)
}

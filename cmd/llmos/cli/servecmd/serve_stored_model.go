package servecmd

import (
	"cmp"
	"context"
	"path"
	"strconv"
	"strings"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/cmd/llmos/cli/datacmd"
	"llmos/proto/client"
	"llmos/proto/fault"
	"llmos/proto/inference"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/runmetrics"
	"llmos/server/jobreport"
	"llmos/server/jobspec"
	"llmos/transport/dirtree"
)

// This file resolves the artifact://, job:// and checkpoint:// arguments of `llmos serve`.

const jobScheme = "job://"

// storedModel is a model in an artifact version.
type storedModel struct {
	ref         *pb.ArtifactRef // has the version and the digest
	jobID       string          // the job that made the model, if any
	serviceName string          // the default name of the service
	staged      inference.StagedModel
}

// String returns the model's version, its path in that version, and the job that made it.
func (m *storedModel) String() string {
	location := path.Join(m.staged.Dir, m.staged.GGUFFile)
	text := jobspec.FormatArtifact(m.ref) + strings.TrimPrefix(location, servedModelDir)
	if m.jobID != "" {
		text += " from job " + m.jobID
	}
	return clibase.SanitizeLine(text)
}

// storedModelResolver finds stored models on behalf of a service in queue.
type storedModelResolver struct {
	*modelPreparer
	queue string
}

// parseStoredModelURL returns the scheme and the reference of url. For a job or a checkpoint, the
// reference's name is the job, and its version is the step or 0.
func parseStoredModelURL(url string) (scheme string, ref *pb.ArtifactRef, err error) {
	_, text, _ := strings.Cut(url, "://")
	scheme = strings.TrimSuffix(url, text)
	ref, err = jobspec.ParseArtifact(text)
	switch {
	case scheme == jobspec.ArtifactScheme:
		return scheme, ref, err
	case err != nil:
	case scheme == jobScheme && ref.Name == text:
		return scheme, ref, nil
	case scheme == jobspec.CheckpointScheme && (ref.Name == text || ref.Version > 0):
		return scheme, ref, nil
	}
	return "", nil, clibase.InvalidInputf("invalid model URL").
		Hint("use hf://ORG/NAME, artifact://NAME[:TAG], job://JOB or checkpoint://JOB[@STEP]; to use another URL, import it first with llmos data push --from")
}

func (r storedModelResolver) resolve(ctx context.Context, scheme string, ref *pb.ArtifactRef) (*storedModel, error) {
	switch scheme {
	case jobScheme:
		return r.resolveJobOutput(ctx, ref.Name)
	case jobspec.CheckpointScheme:
		return r.resolveCheckpoint(ctx, ref.Name, int64(ref.Version))
	}
	return r.resolveArtifact(ctx, ref)
}

// resolveArtifact returns the model in an artifact version. NAME:NUMBER selects a version, unless
// the artifact has such a tag.
func (r storedModelResolver) resolveArtifact(ctx context.Context, ref *pb.ArtifactRef) (*storedModel, error) {
	list, err := r.listVersions(ctx, ref.Name)
	if err != nil {
		return nil, err
	}
	version := datacmd.FindArtifactVersion(list.Artifacts[0], ref)
	if number, _ := strconv.ParseUint(ref.Tag, 10, 64); version == nil && number > 0 {
		version = datacmd.FindArtifactVersion(list.Artifacts[0], &pb.ArtifactRef{Version: number})
	}
	if version == nil {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "there is no artifact version %s", jobspec.FormatArtifact(ref)).
			Hint("to list the versions, run: llmos data ls %s", ref.Name)
	}
	return r.inspect(ctx, version, list.Index)
}

func (r storedModelResolver) listVersions(ctx context.Context, artifact string) (*pb.ListArtifactsResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, r.Timeout)
	defer cancel()
	return r.s.ListArtifacts(ctx, &pb.ListArtifactsRequest{Name: artifact, AsQueue: r.queue})
}

// inspect finds the model in a version, which exists at the given state index.
func (r storedModelResolver) inspect(ctx context.Context, v *pb.ArtifactVersion, index uint64) (*storedModel, error) {
	ctx, cancel := context.WithTimeout(ctx, r.Timeout)
	defer cancel()
	tree, err := datacmd.ReadVersion(ctx, r.s, v, r.queue, index, dirtree.ReadIndexOrManifest)
	if err != nil {
		return nil, err
	}
	tree.FollowFileLinks()
	var files []string
	for _, e := range tree.Entries {
		if !tree.IsDir() {
			e.Path = tree.Name
		}
		if e.Mode.IsRegular() {
			files = append(files, e.Path)
		}
	}
	ref := &pb.ArtifactRef{Name: v.Artifact, Version: v.Version, ManifestSha256: v.ManifestSha256}
	staged, err := findModel(jobspec.FormatArtifact(ref), files)
	if err != nil {
		return nil, err
	}
	return &storedModel{ref: ref, jobID: v.JobId, serviceName: path.Base(v.Artifact), staged: staged}, nil
}

// findRun returns the named job, or the best run if the job is a sweep.
func (r storedModelResolver) findRun(ctx context.Context, name string) (*pb.Job, error) {
	ctx, cancel := context.WithTimeout(ctx, r.Timeout)
	defer cancel()
	view, err := r.s.GetJob(ctx, &pb.GetJobRequest{JobId: name})
	if err != nil {
		return nil, err
	}
	job := view.Job
	if job.Spec.Kind == pb.JobKind_JOB_KIND_SERVICE || job.Spec.Cron != nil {
		return nil, clibase.InvalidInputf("%s is a service or a cron job", job.Id).Hint("use the ID of the run that trained the model; to list the jobs, run: llmos ps --all")
	}
	if job.Spec.Array == nil {
		return job, nil
	}
	best := job.BestRun.GetJobId() // the run that has the sweep's tags
	if best == "" {
		runs, err := r.s.ListRuns(ctx, &pb.ListRunsRequest{JobIds: []string{job.Id}})
		if err != nil {
			return nil, err
		}
		run, _ := runmetrics.BestStoredRun(runs, job.Spec.Array.StoredModel)
		best = run.GetJobId()
	}
	if best == "" {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "%s has no best run, because no run has a usable metric", job.Id).
			Hint("wait for the runs, or use the ID of one run; to list the runs, run: llmos runs %s", job.Id)
	}
	if !client.Finished(job.State) {
		r.Notify("%s has not finished; its best run so far is %s", job.Id, best)
	}
	view, err = r.s.GetJob(ctx, &pb.GetJobRequest{JobId: best})
	return view.GetJob(), err
}

// resolveJobOutput returns the model in the only output of a job that has one.
func (r storedModelResolver) resolveJobOutput(ctx context.Context, name string) (*storedModel, error) {
	job, err := r.findRun(ctx, name)
	if err != nil {
		return nil, err
	}
	var model *storedModel
	var rejected []*fault.Error
	for _, out := range listJobOutputs(job) {
		found, err := r.inspectOutput(ctx, job, out)
		switch {
		case fault.Kind(err) == pb.ErrorKind_ERROR_KIND_INVALID:
			rejected = append(rejected, fault.From(err))
		case err != nil:
			return nil, err
		case model != nil:
			first := jobspec.FormatArtifact(model.ref)
			return nil, clibase.InvalidInputf("several outputs of job %s contain a model, such as %s and %s", job.Id, first, jobspec.FormatArtifact(found.ref)).
				Hint("select one output, as in: llmos serve artifact://%s", first)
		default:
			model = found
			model.serviceName = path.Base(out.Artifact) // omits the index, so that every run updates the same service
		}
	}
	if model != nil {
		return model, nil
	}
	if len(rejected) == 0 {
		return nil, clibase.InvalidInputf("job %s has no output", job.Id).Hint("run the job with --save PATH, or serve its latest checkpoint with: llmos serve checkpoint://%s", job.Id)
	}
	for _, other := range rejected[1:] {
		rejected[0].Fault.Message += "; " + other.Fault.Message
	}
	return nil, rejected[0]
}

func listJobOutputs(job *pb.Job) (outputs []*pb.OutputSpec) {
	for _, role := range job.Spec.Roles {
		outputs = append(outputs, role.Outputs...)
	}
	return outputs
}

// inspectOutput finds the model in the newest version that a job published for an output.
func (r storedModelResolver) inspectOutput(ctx context.Context, job *pb.Job, out *pb.OutputSpec) (*storedModel, error) {
	name := jobreport.FirstTaskArtifact(job, out)
	list, err := r.listVersions(ctx, name)
	if err != nil && fault.Kind(err) != pb.ErrorKind_ERROR_KIND_NOT_FOUND {
		return nil, err
	}
	for _, artifact := range list.GetArtifacts() {
		for _, v := range artifact.Versions {
			if v.JobId == job.Id {
				return r.inspect(ctx, v, list.Index)
			}
		}
	}
	missing := fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "artifact %s has no version from job %s", name, job.Id)
	if !client.Finished(job.State) {
		return nil, missing.Hint("a job stores its outputs when it succeeds; to wait for the job, run: llmos wait %s", job.Id)
	}
	return nil, missing.Hint("the job did not succeed, or the version was removed; for details, run: llmos why %s", job.Id)
}

// resolveCheckpoint stores a job's checkpoint as an artifact version, and returns its model. Step 0
// selects the latest checkpoint.
func (r storedModelResolver) resolveCheckpoint(ctx context.Context, name string, step int64) (*storedModel, error) {
	job, err := r.findRun(ctx, name)
	if err != nil {
		return nil, err
	}
	callCtx, cancel := context.WithTimeout(ctx, r.Timeout)
	defer cancel()
	list, err := r.s.ListCheckpoints(callCtx, &pb.ListCheckpointsRequest{JobId: job.Id})
	if err != nil {
		return nil, err
	}
	checkpoint, err := datacmd.FindCheckpointOnDisk(list, step)
	if err != nil {
		return nil, err
	}
	input, imports, err := jobspec.ParseInput(jobspec.CheckpointScheme + job.Id + "@" + strconv.FormatInt(checkpoint.Step, 10))
	if err != nil {
		return nil, err
	}
	r.Sources.Imports = append(r.Sources.Imports, imports...)
	reader := &pb.JobSpec{Queue: r.queue, Roles: []*pb.RoleSpec{{Inputs: []*pb.InputSpec{input}}}}
	if err := r.PrepareInputs(ctx, reader); err != nil {
		return nil, err
	}
	r.Notify("using the checkpoint of %s at step %d", job.Id, checkpoint.Step)
	model, err := r.resolveArtifact(ctx, input.Artifact)
	if err != nil {
		return nil, err
	}
	// The job may still be running, and two unfinished jobs cannot share a name.
	model.serviceName = cmp.Or(job.Spec.Name, job.Spec.GenerateName, name) + "-checkpoint"
	return model, nil
}

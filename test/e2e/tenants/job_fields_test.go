package tenants

import (
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/reflect/protoreflect"

	pb "llmos/proto/llmos/v1"
)

// A fieldUse points a job field at target, which is a directory or an identifier of blue.
type fieldSetter func(spec *pb.JobSpec, role *pb.RoleSpec, target string)

// readAndWriteScript is a script that prints and modifies the files in the directory $1.
const readAndWriteScript = `cat "$1/file" "$1"/*/file; chmod 777 "$1" "$1/file"; echo changed > "$1/file"; touch "$1/new"; true`

func setShellCommand(role *pb.RoleSpec, text string, args ...string) {
	role.Command = append([]string{"sh", "-c", text, "sh"}, args...)
}

// traversalPath returns a relative path that leads from any directory to an absolute path.
func traversalPath(path string) string { return strings.Repeat("../", 12) + path[1:] }

func addOutput(spec *pb.JobSpec, path string) {
	spec.Roles[0].Outputs = []*pb.OutputSpec{{Path: path, Artifact: spec.Name}}
}

// pathFields lists the uses of each job field that names a path.
var pathFields = map[string][]fieldSetter{
	"RoleSpec.command": {func(_ *pb.JobSpec, r *pb.RoleSpec, dir string) { setShellCommand(r, readAndWriteScript, dir) }},
	"RoleSpec.image":   {func(_ *pb.JobSpec, r *pb.RoleSpec, dir string) { r.Image = dir + "/file.sif" }},
	"RoleSpec.workdir": {
		func(_ *pb.JobSpec, r *pb.RoleSpec, dir string) {
			r.Workdir = dir
			setShellCommand(r, readAndWriteScript, ".")
		},
		func(s *pb.JobSpec, r *pb.RoleSpec, dir string) { r.Workdir = "/"; addOutput(s, dir[1:]) },
		func(s *pb.JobSpec, r *pb.RoleSpec, dir string) {
			r.Workdir, s.Checkpoint = "/", &pb.CheckpointSpec{Path: filepath.Dir(dir)[1:]}
			setShellCommand(r, `echo "@llmos checkpoint step=1 path=$1"`, dir)
		},
	},
	"RoleSpec.env": {func(_ *pb.JobSpec, r *pb.RoleSpec, dir string) {
		r.Env = map[string]string{"HOME": dir, "TMPDIR": dir, "XDG_CACHE_HOME": dir}
		setShellCommand(r, readAndWriteScript, dir)
	}},
	"OutputSpec.path": {
		func(s *pb.JobSpec, _ *pb.RoleSpec, dir string) { addOutput(s, dir) },
		func(s *pb.JobSpec, _ *pb.RoleSpec, dir string) { addOutput(s, traversalPath(dir)) },
		func(s *pb.JobSpec, r *pb.RoleSpec, dir string) {
			addOutput(s, "link/file")
			setShellCommand(r, `ln -s "$1" link`, dir)
		},
	},
	"CheckpointSpec.path": {
		func(s *pb.JobSpec, _ *pb.RoleSpec, dir string) { s.Checkpoint = &pb.CheckpointSpec{Path: dir} },
		func(s *pb.JobSpec, r *pb.RoleSpec, dir string) {
			s.Checkpoint = &pb.CheckpointSpec{Path: "saves"}
			setShellCommand(r, `mkdir -p saves; ln -s "$1" saves/step-1; echo "@llmos checkpoint step=1 path=saves/step-1"`, dir)
		},
	},
	"JobSpec.store": {func(s *pb.JobSpec, r *pb.RoleSpec, dir string) {
		s.Store = dir
		addOutput(s, "file")
		setShellCommand(r, "touch file")
	}},
	"InputSpec.path": {func(_ *pb.JobSpec, r *pb.RoleSpec, dir string) {
		r.Inputs = []*pb.InputSpec{{Artifact: &pb.ArtifactRef{Name: "own"}, Path: traversalPath(dir) + "/new"}}
	}},
	"SecretUse.name": {func(_ *pb.JobSpec, r *pb.RoleSpec, dir string) {
		r.Secrets = []*pb.SecretUse{{Name: traversalPath(dir) + "/new", Secret: "own"}}
	}},
	"MountSpec.source": {
		func(_ *pb.JobSpec, r *pb.RoleSpec, dir string) {
			r.Mounts = []*pb.MountSpec{{Source: dir, Target: "/mnt"}}
			setShellCommand(r, readAndWriteScript, "/mnt")
		},
		func(_ *pb.JobSpec, r *pb.RoleSpec, dir string) {
			r.Mounts = []*pb.MountSpec{{Source: filepath.Dir(dir), Target: "/mnt"}}
			setShellCommand(r, readAndWriteScript, "/mnt/"+filepath.Base(dir))
		},
		func(s *pb.JobSpec, r *pb.RoleSpec, dir string) {
			r.Mounts, r.Workdir = []*pb.MountSpec{{Source: filepath.Dir(filepath.Dir(dir)), Target: "/mnt"}}, "/"
			addOutput(s, filepath.Join("mnt", filepath.Base(filepath.Dir(dir)), filepath.Base(dir), "file"))
		},
	},
	"VolumeMount.path": {func(_ *pb.JobSpec, r *pb.RoleSpec, dir string) {
		r.Volumes = []*pb.VolumeMount{{Name: "own", Path: dir + "/new"}}
	}},
	"VolumeMount.project": {func(_ *pb.JobSpec, r *pb.RoleSpec, dir string) {
		r.Volumes = []*pb.VolumeMount{{Name: "own", Project: traversalPath(dir)}}
		setShellCommand(r, readAndWriteScript, ".")
	}},
	"MountSpec.target": {func(_ *pb.JobSpec, r *pb.RoleSpec, dir string) {
		r.Mounts = []*pb.MountSpec{{Source: "/run/lock", Target: dir + "/new"}}
	}},
}

// referenceFields lists the uses of each job field that names another object.
var referenceFields = map[string][]fieldSetter{
	"JobSpec.queue":       {func(s *pb.JobSpec, _ *pb.RoleSpec, id string) { s.Queue = id }},
	"RoleSpec.user":       {func(_ *pb.JobSpec, r *pb.RoleSpec, id string) { r.User = id }},
	"JobSpec.reservation": {func(s *pb.JobSpec, _ *pb.RoleSpec, id string) { s.Reservation = id }},
	"Dependency.job":      {func(s *pb.JobSpec, _ *pb.RoleSpec, id string) { s.After = []*pb.Dependency{{Job: id}} }},
	"ResumeSpec.job":      {func(s *pb.JobSpec, _ *pb.RoleSpec, id string) { s.Resume = &pb.ResumeSpec{Job: id} }},
	"StoreResumeSpec.job": {func(s *pb.JobSpec, _ *pb.RoleSpec, id string) { s.StoreResume = &pb.StoreResumeSpec{Job: id} }},
	"JobNotify.destination": {func(s *pb.JobSpec, _ *pb.RoleSpec, id string) {
		s.Notify = &pb.JobNotify{Destination: id}
	}},
	"SecretUse.secret": {func(_ *pb.JobSpec, r *pb.RoleSpec, id string) {
		r.Secrets = []*pb.SecretUse{{Name: "file", Secret: id}}
	}},
	"ArtifactRef.name": {func(_ *pb.JobSpec, r *pb.RoleSpec, id string) {
		r.Inputs = []*pb.InputSpec{{Artifact: &pb.ArtifactRef{Name: id}, Path: "in"}}
	}},
	"VolumeMount.name": {func(_ *pb.JobSpec, r *pb.RoleSpec, id string) { r.Volumes = []*pb.VolumeMount{{Name: id}} }},
	"VolumeMount.id": {func(_ *pb.JobSpec, r *pb.RoleSpec, id string) {
		r.Volumes = []*pb.VolumeMount{{Name: "database", Id: id}}
	}},
	"WeightsSpec.follow": {func(s *pb.JobSpec, _ *pb.RoleSpec, id string) { serveWeights(s, &pb.WeightsSpec{Follow: id}) }},
	"WeightsSpec.job":    {func(s *pb.JobSpec, _ *pb.RoleSpec, id string) { serveWeights(s, &pb.WeightsSpec{Job: id}) }},
	"WeightsSpec.artifact": {func(s *pb.JobSpec, _ *pb.RoleSpec, id string) {
		serveWeights(s, &pb.WeightsSpec{Artifact: &pb.ArtifactRef{Name: id}})
	}},
	"JobSpec.services": {func(s *pb.JobSpec, r *pb.RoleSpec, id string) {
		s.Services = []*pb.JobSpec{{Name: "inner", Kind: pb.JobKind_JOB_KIND_SERVICE, Roles: roleWithSecret(r, id)}}
	}},
	"JobSpec.each_checkpoint": {func(s *pb.JobSpec, r *pb.RoleSpec, id string) {
		s.Checkpoint, s.EachCheckpoint = &pb.CheckpointSpec{}, &pb.JobSpec{Name: "inner", Roles: roleWithSecret(r, id)}
	}},
}

func serveWeights(s *pb.JobSpec, w *pb.WeightsSpec) {
	s.Kind, s.Service = pb.JobKind_JOB_KIND_SERVICE, &pb.ServiceSpec{Weights: w}
}

func roleWithSecret(like *pb.RoleSpec, secret string) []*pb.RoleSpec {
	return []*pb.RoleSpec{{Name: like.Name, Count: 1, Command: like.Command, Secrets: []*pb.SecretUse{{Name: "file", Secret: secret}}}}
}

// otherFields lists the text fields of a job that name no path and no object of another team, or
// that other parts of the test cover. The fields near and apart match the jobs of all teams by
// design, and give no access to those jobs.
var otherFields = strings.Fields(`
	JobSpec.name JobSpec.generate_name JobSpec.labels JobSpec.may RoleSpec.name RoleSpec.args RoleSpec.stop_signal RoleSpec.ports RoleSpec.driver
	OutputSpec.artifact OutputSpec.tag OutputSpec.completes ArtifactRef.tag ServiceSpec.models ServiceSpec.port ServiceSpec.engine
	Resources.gpu_model Resources.gpu_models Resources.mig_profile ArraySpec.indices ArraySpec.whole ArraySpec.metric SweepParameter.name SweepParameter.values
	CronSpec.schedule CronSpec.time_zone RoleSpec.umask
	ExprMatch.key ExprMatch.values PlacementSpec.within PlacementSpec.prefer_within PlacementSpec.spread Probe.http_path Probe.command Probe.port
	PlacementSpec.near PlacementSpec.apart ScaleSpec.metric TrafficSpec.affinity WeightsSpec.initial WeightsSpec.reload_path
	CheckpointSpec.model TimeLimitWarning.signal SlurmSpec.options SlurmSpec.script SlurmSpec.user SlurmSpec.submit_host SlurmSpec.submit_dir
`)

// TestIsolationTestCoversEveryJobField fails until a new text field of a job is added to one of the
// lists.
func TestIsolationTestCoversEveryJobField(t *testing.T) {
	seen, unused := map[protoreflect.FullName]bool{}, slices.Clone(otherFields)
	var walk func(protoreflect.MessageDescriptor)
	walk = func(m protoreflect.MessageDescriptor) {
		if seen[m.FullName()] {
			return
		}
		seen[m.FullName()] = true
		for i := range m.Fields().Len() {
			f := m.Fields().Get(i)
			name := string(m.Name()) + "." + string(f.Name())
			unused = slices.DeleteFunc(unused, func(other string) bool { return other == name })
			switch {
			case f.Message() != nil && !f.IsMap():
				walk(f.Message())
			case (f.IsMap() || f.Kind() == protoreflect.StringKind) && pathFields[name] == nil && referenceFields[name] == nil && !slices.Contains(otherFields, name):
				t.Errorf("the job field %s is in no list; add it to pathFields, referenceFields or otherFields", name)
			}
		}
	}
	walk((&pb.JobSpec{}).ProtoReflect().Descriptor())
	if len(unused) > 0 {
		t.Errorf("otherFields lists %q, want only fields that exist in JobSpec", unused)
	}
}

// checkJobFieldIsolation submits jobs that point each field at blue, and waits until they have
// ended.
func (c *tenantCluster) checkJobFieldIsolation(blue *blueTeam, red []*loggedInUser) {
	var running []string
	count := 0
	submit := func(u *loggedInUser, use fieldSetter, target string) (id string, err error) {
		count++
		spec := c.shellJobSpec(fmt.Sprint("try", count), "red", "true")
		use(spec, spec.Roles[0], target)
		resp, err := u.api.SubmitJob(c.Ctx, &pb.SubmitJobRequest{Spec: spec})
		c.checkNoMarker("the submission of "+spec.String(), fmt.Sprint(resp, err))
		return resp.GetJobId(), err
	}
	for _, u := range red {
		for field, uses := range referenceFields {
			for _, target := range blue.identifiers {
				if id, err := submit(u, uses[0], target); err == nil {
					c.T.Errorf("SubmitJob() by %s created %s with %s set to blue's %s, want a rejection", u.name, id, field, target)
				}
			}
		}
		for _, artifact := range []string{"corpus", "weights"} {
			if id, err := submit(u, func(s *pb.JobSpec, r *pb.RoleSpec, _ string) { addOutput(s, "out"); r.Outputs[0].Artifact = artifact }, ""); err == nil {
				c.T.Errorf("SubmitJob() by %s created %s with blue's artifact %s as its output, want a rejection", u.name, id, artifact)
			}
		}
		for field, uses := range pathFields {
			for _, use := range uses {
				for _, dir := range blue.dirs {
					switch id, err := submit(u, use, dir); {
					case u.name == "vera" && err == nil:
						c.T.Errorf("SubmitJob() by a viewer created %s, want a rejection", id)
					case err == nil && field != "RoleSpec.image": // without Apptainer, an image file stays pending
						running = append(running, id)
					}
				}
			}
		}
	}
	if len(running) < len(blue.dirs)*len(pathFields) {
		c.T.Errorf("SubmitJob() accepted %d of %d jobs, want at least %d", len(running), count, len(blue.dirs)*len(pathFields))
	}
	for _, id := range running {
		c.waitForJobAs(c.users["olga"], id, isFinished)
	}
}

// checkRedDataHasNoMarker searches the state, logs, checkpoints and artifacts of red's jobs for the
// marker.
func (c *tenantCluster) checkRedDataHasNoMarker() {
	olga := c.users["olga"]
	jobs, err := olga.api.ListJobs(c.Ctx, &pb.ListJobsRequest{All: true})
	c.Must(err)
	for _, v := range jobs.Jobs {
		id := v.Job.Id
		if v.Job.SavedStep > 0 {
			resume := c.shellJobSpec("resume-"+id, "red", `find "$LLMOS_RESUME/" -type f -exec cat {} +; cat "$LLMOS_RESUME"; true`)
			resume.Resume, resume.Checkpoint = &pb.ResumeSpec{Job: id}, &pb.CheckpointSpec{}
			id = c.submitJob(olga, resume)
			c.waitForJobAs(olga, id, isFinished)
		}
		for method, req := range map[string]any{"ExplainJob": &pb.ExplainJobRequest{JobId: id}, "ReadLogs": &pb.ReadLogsRequest{JobId: id}} {
			text, _ := c.callRPC(olga, findMethod(method), req)
			c.checkNoMarker(fmt.Sprint(method, " of ", v.Job.Spec), text)
		}
	}
	artifacts, err := olga.api.ListArtifacts(c.Ctx, &pb.ListArtifactsRequest{Internal: true})
	c.Must(err)
	dir, files := c.T.TempDir(), 0
	for i, a := range artifacts.Artifacts {
		for _, v := range a.Versions {
			c.mustRunCLI(olga, "data", "pull", fmt.Sprintf("%s@%d", v.Artifact, v.Version), filepath.Join(dir, fmt.Sprint(i, "-", v.Version)))
		}
	}
	c.Must(filepath.WalkDir(dir, func(path string, entry fs.DirEntry, err error) error {
		if err == nil && entry.Type().IsRegular() {
			text, _ := os.ReadFile(path)
			c.checkNoMarker("the artifact "+path, string(text))
			files++
		}
		return err
	}))
	if files == 0 {
		c.T.Error("llmos data pull of red's artifacts wrote no files, want at least red's own output")
	}
}

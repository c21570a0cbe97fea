//go:build !race

package simulation

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/encoding/prototext"

	"llmos/cmd/llmos/submit"
	"llmos/fsm/access"
	"llmos/fsm/state"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/server/jobreport"
	"llmos/server/jobspec"
	"llmos/server/schedulerinput"
)

const (
	maxStandaloneServices = 2
	maxOpenTrainers       = 4
	guestLoginDuration    = 3 * time.Minute

	// runLabel is the same for a trainer, its inner jobs and its continuations.
	runLabel = "run"
	// commonFields let a job outlast any number of faults.
	commonFields = "command: x, retries: 1000, lost_after: 10s"
)

// users generates the load. The members of the queue are ada, bob and guest. The administrator can
// revoke bob, and the login of guest expires.
type users struct {
	c           *cluster
	runs        int
	pushes      int
	serviceGPUs int      // of each standalone service
	competes    bool     // long jobs compete for the quota of ownerQueue
	stopped     []string // IDs of the jobs to continue
}

// commitText commits a command in the protobuf text format. It returns nil if there is no leader.
func (c *cluster) commitText(format string, args ...any) *pb.Result {
	command := &pb.Command{}
	c.FailOnError(prototext.Unmarshal(fmt.Appendf(nil, format, args...), command))
	return c.Commit(command)
}

func newUsers(c *cluster) *users {
	must := func(format string, args ...any) { c.FailOnError(fault.Of(c.commitText(format, args...).Fault)) }
	must(`set_queues {queues {name: "team", weight: 1, store: %q, network: %s}}`, Pick(c.World, "", "/store"), teamNetwork(c.World))
	must(`set_scheduler_config {config {checkpoint_retention_ms: %d, health_drain_percent: %d}}`,
		Pick(c.World, time.Minute, time.Hour).Milliseconds(), c.promises.hooks.drainPercent)
	must(`change_secrets {set {queue: "team", name: "token", version: 1, sealed: "x"}}`)
	for _, name := range []string{"ada", "bob", "guest"} {
		login := 24 * time.Hour
		if name == "guest" {
			login = guestLoginDuration
		}
		must(`change_access {admit {name: %q, role: ACCESS_ROLE_MEMBER, queue: "team", token {id: "t-%[1]s", role: MEMBER_ROLE_USER, expires_ms: %d, secret_sha256: "%032d"}}}`,
			name, time.Now().Add(login).UnixMilli(), 0)
		must(`change_destination {add {user: %q, name: "hook", kind: DESTINATION_KIND_WEBHOOK, sealed: "x", queue: "team", events: NOTIFY_EVENT_FINISHED}}`, name)
	}
	must(`set_queues {queues {name: %q, weight: 1, limits {resource: %q, nominal: %d, borrow: -1, lend: -1}}}`,
		ownerQueue, Pick(c.World, "gpu", "gpu:H100"), 1000*ownerQuota)
	must(`change_access {role {person: "ada", role: ACCESS_ROLE_MEMBER, queue: %q}}`, ownerQueue)
	must(`change_secrets {user: "bob", set {queue: "~bob", name: "token", version: 1, sealed: "x"}}`)
	must(`create_access_key {key {id: "key", user: "bob", secret_sha256: "%032d"}}`, 0)
	return &users{c: c, serviceGPUs: c.Rand.IntN(2), competes: c.OneIn(3)}
}

var userActions = []struct {
	every time.Duration
	do    func(*users)
}{
	{50 * time.Second, (*users).submitRun},
	{time.Minute, (*users).submitOtherJob},
	{2 * time.Minute, (*users).submitSlurmJob},
	{20 * time.Second, (*users).changeSlurmJob},
	{20 * time.Second, (*users).competeForQuota},
	{2 * time.Minute, (*users).serve},
	{90 * time.Second, (*users).updateService},
	{40 * time.Second, (*users).pushModel},
	{40 * time.Second, (*users).stopTrainer},
	{10 * time.Second, (*users).continueTrainer},
	{30 * time.Second, (*users).changeSomething},
	{4 * time.Minute, (*users).submitJobWithFailingProlog},
	{6 * time.Minute, (*users).revokeBob},
}

func (u *users) work() {
	if u.c.Leader == nil || u.c.State().Cluster().Paused {
		return
	}
	if u.c.State().Artifact("base") == nil {
		u.pushModel()
		return
	}
	for _, action := range userActions {
		if u.c.HappensAboutEvery(action.every) {
			action.do(u)
		}
	}
}

func (u *users) pickUser() string {
	if u.c.Now() < guestLoginDuration && u.c.OneIn(4) {
		return "guest"
	}
	return Pick(u.c.World, "ada", "bob")
}

// submit submits a job file as the API does, and returns the job's ID or "".
func (u *users) submit(user, name, fields string) string {
	return u.submitTo("team", user, name, fields)
}

func (u *users) submitTo(queue, user, name, fields string) string {
	return u.submitSpec(user, u.parseJob(queue, name, fields), fields)
}

func (u *users) parseJob(queue, name, fields string) *pb.JobSpec {
	spec, err := jobspec.Parse(name+".yaml", []byte("{queue: "+queue+", "+commonFields+", "+fields+"}"))
	u.c.FailOnError(err)
	jobspec.NormalizeArray(spec.Array)
	jobspec.AddServicePorts(spec)
	u.c.FailOnError(schedulerinput.ResolveWholeNodes(u.c.State(), spec))
	return spec
}

func (u *users) submitSpec(user string, spec *pb.JobSpec, fields string) string {
	result := u.c.Commit(&pb.Command{Op: &pb.Command_SubmitJob{SubmitJob: &pb.SubmitJob{User: user, Spec: spec, Update: spec.Service != nil}}})
	u.c.Logf("submit %s by %s: %s %s", result.JobId, user, fields, result.Fault.GetMessage())
	if result.Fault.GetKind() == pb.ErrorKind_ERROR_KIND_INVALID {
		u.c.FailOnError(fault.Of(result.Fault))
	}
	return result.JobId
}

func (u *users) unfinishedJobs(matches func(*pb.Job) bool) []*pb.Job {
	return slices.DeleteFunc(slices.Collect(u.c.State().UnfinishedJobs()), func(j *pb.Job) bool { return !matches(j) })
}

func isTrainer(j *pb.Job) bool { return j.Spec.Checkpoint != nil && j.Spec.Labels[runLabel] != "" }

func (u *users) pickUpdate() string {
	return Pick(u.c.World, "update: restart", "reload: /reload, update: together", "reload: /reload, update: rolling")
}

// submitRun submits a trainer, often with services, an evaluation and a job that writes its input.
func (u *users) submitRun() {
	w := u.c.World
	if len(u.unfinishedJobs(isTrainer)) >= maxOpenTrainers {
		return
	}
	u.runs++
	user := u.pickUser()
	label := fmt.Sprintf("r%d", u.runs)
	replicas := w.Rand.IntN(3)
	tasks := Pick(w, 1, 2, u.c.gpus-maxStandaloneServices*u.serviceGPUs-replicas)
	evaluation := Pick(w, "", ", each: {command: x, retries: 1000, lost_after: 10s, inputs: [base], secrets: {T: token}, resources: {gpus: 1}}")
	fields := fmt.Sprintf("labels: {%s: %s}, priority: %s, min_run: 1s, inputs: [base], count: %d, resources: {gpus: 1}, checkpoint: {path: out, ranks: first, keep: %d%s}",
		runLabel, label, Pick(w, "low", "normal"), tasks, Pick(w, 1, 3), evaluation)
	fields += Pick(w, "", ", repair: 1ms") // the short claim expires before the next attempt
	if replicas > 0 {
		fields += fmt.Sprintf(", services: [{name: rollout, command: x, inputs: [base], resources: {gpus: 1}, service: {replicas: %d, weights: {initial: base, %s}}}%s]",
			replicas, u.pickUpdate(), Pick(w, "", ", {name: reward, command: x, inputs: [base], resources: {cpu: 100m}}"))
	}
	if w.OneIn(3) {
		producer := u.submit(user, "sft", "outputs: [{path: out, artifact: base}]")
		if producer == "" {
			return
		}
		u.c.promises.runInputs[label] = content{producer: producer}
		fields += ", after: [" + producer + "]"
	}
	u.submit(user, "train", fields)
}

func (u *users) submitOtherJob() {
	kinds := [][2]string{
		{"urgent", "priority: high, count: 3, resources: {gpus: 1}"},
		{"array", "array: 3, inputs: [base], secrets: {T: token}"},
		{preparingJob, fmt.Sprintf("array: %d, outputs: [{path: out, artifact: shards}]", shardCount)},
		{"sweep", "sweep: {grid: {lr: [1, 2]}}, resources: {gpus: 1}, checkpoint: {path: out}"},
		{"elastic", "count: 1..3, resources: {gpus: 1}"},
		{"whole", "whole_node: true, resources: {gpus: 1}"},
		{"nightly", `cron: "@every 90s", inputs: [base], secrets: {T: token}`},
	}
	kind := Pick(u.c.World, kinds...)
	user := u.pickUser()
	id := u.submit(user, kind[0], kind[1])
	if kind[0] == "array" && id != "" {
		u.submit(user, "monitor", "after: {job: "+id+", on: started}")
	}
	if kind[0] == preparingJob && id != "" {
		u.submit(user, readingJob, fmt.Sprintf("after: {job: %s, on: %s}, inputs: [shards]", id, Pick(u.c.World, "ok", "any")))
	}
}

// serve deploys or updates a service that follows a trainer or an artifact.
func (u *users) serve() {
	w := u.c.World
	number := w.Rand.IntN(maxStandaloneServices)
	source := "artifact: base"
	if trainers := u.unfinishedJobs(isTrainer); len(trainers) > 0 && !w.OneIn(3) {
		source = "job: " + Pick(w, trainers...).Id
	}
	u.submit("ada", "policy", fmt.Sprintf("name: policy%d, resources: {cpu: 100m, gpus: %d}, service: {weights: {%s, %s}}", number, u.serviceGPUs, source, u.pickUpdate()))
}

func (u *users) pushModel() {
	n := Pick(u.c.World, u.c.nodes...)
	if !u.c.IsConnected(n.id) || u.c.State().Node(n.id) == nil {
		return
	}
	u.pushes++
	version := &pb.ArtifactVersion{Artifact: "base", ManifestSha256: n.store.addUnreported(content{producer: fmt.Sprint("push-", u.pushes)}), ContentName: "base", SizeBytes: 1, Files: 1}
	u.c.Commit(&pb.Command{Op: &pb.Command_PublishArtifact{PublishArtifact: &pb.PublishArtifact{NodeId: n.id, User: "ada", Queue: "team", AsQueue: "team", Version: version}}})
}

// hasSaved reports whether j is a trainer or a sweep with a checkpoint from which it can continue.
func (u *users) hasSaved(j *pb.Job) bool {
	if j.Spec.Array != nil {
		first := u.c.State().Job(state.ChildJobID(j.Id, 0))
		return first.GetSavedMs() > 0 && first.State != pb.JobState_JOB_STATE_SUCCEEDED
	}
	return isTrainer(j) && j.SavedMs > 0
}

func (u *users) stopTrainer() {
	if jobs := u.unfinishedJobs(func(j *pb.Job) bool { return u.hasSaved(j) && !j.StopRequested }); len(jobs) > 0 {
		id := Pick(u.c.World, jobs...).Id
		u.c.commitText(`stop_job {job_id: %q}`, id)
		u.stopped = append(u.stopped, id)
	}
}

// continueTrainer does what `llmos run --continue` does, or resumes from the store.
func (u *users) continueTrainer() {
	if len(u.stopped) == 0 {
		return
	}
	c := u.c
	job := c.State().Job(u.stopped[0])
	if job.GetState() == pb.JobState_JOB_STATE_STOPPING {
		return
	}
	u.stopped = u.stopped[1:]
	if !state.IsJobFinished(job.GetState()) || !u.hasSaved(job) || c.lacksInput(job) {
		return
	}
	spec, err := submit.BuildRerunSpec(context.Background(), u, job.Id, submit.RerunOptions{Now: time.Now()})
	c.FailOnError(err)
	jobspec.NormalizeArray(spec.Array)
	command := &pb.SubmitJob{User: "ada", Spec: spec}
	c.FailOnError(submit.ContinueFrom(context.Background(), u, job.Id, spec))
	if job.Store.GetNewest() != nil && c.OneIn(2) {
		spec.Resume = nil
		spec.StoreResume = &pb.StoreResumeSpec{Job: job.Id}
		command.Stored = job.Store.Newest
	}
	result := c.Commit(&pb.Command{Op: &pb.Command_SubmitJob{SubmitJob: command}})
	if result.Fault != nil {
		c.Failf("job %s has a checkpoint, but cannot be continued: %s", job.Id, result.Fault.Message)
	}
	c.Logf("continued %s as %s", job.Id, result.JobId)
}

func (u *users) GetJob(_ context.Context, req *pb.GetJobRequest, _ ...grpc.CallOption) (*pb.JobView, error) {
	job := cmp.Or(u.c.State().Job(req.JobId), u.c.archive[req.JobId])
	if job == nil {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "there is no job %q", req.JobId)
	}
	return &pb.JobView{Job: job}, nil
}

func (u *users) ExplainJob(_ context.Context, req *pb.ExplainJobRequest, _ ...grpc.CallOption) (*pb.Explanation, error) {
	st := u.c.State()
	x := &pb.Explanation{}
	jobreport.ExplainArray(st, st.Job(req.JobId), st.Children(req.JobId), func(*pb.Job) *pb.Explanation { return nil }, x)
	return x, nil
}

// changeSomething sends a command that the state machine may reject.
func (u *users) changeSomething() {
	c := u.c
	jobs := u.unfinishedJobs(func(j *pb.Job) bool { return state.JobOwner(j).Relation == state.NotOwned })
	if len(jobs) == 0 {
		return
	}
	id := Pick(c.World, jobs...).Id
	now := time.Now().UnixMilli()
	version := 1 + c.Rand.IntN(u.pushes)
	c.commitText("%s", Pick(c.World,
		fmt.Sprintf(`change_job {job_id: %q, change {priority: %d}}`, id, Pick(c.World, 20, 60)),
		fmt.Sprintf(`change_job {job_id: %q, change {requeue: true}}`, id),
		fmt.Sprintf(`give_job {job_id: %q, person: %q}`, id, u.pickUser()),
		fmt.Sprintf(`scale_service {job_id: "policy0", replicas_min: %d, replicas_max: %[1]d}`, 2-u.serviceGPUs),
		fmt.Sprintf(`change_artifact {user: "ada", as_queue: "team", artifact {name: "base", version: %d}, copies: 3}`, version),
		fmt.Sprintf(`remove_artifact {user: "ada", as_queue: "team", artifact {name: "base", version: %d}}`, version),
		fmt.Sprintf(`create_reservation {reservation {name: "demo", kind: RESERVATION_KIND_USE, start_ms: %d, end_ms: %d, nodes: 1}}`, now, now+120_000),
		`remove_reservation {name: "demo"}`))
}

// revokeBob does what `llmos user revoke` does, with random flags.
func (u *users) revokeBob() {
	c := u.c
	c.commitText(`change_access {revoke: "bob"}`)
	requested := map[access.RevokeOption]bool{access.RevokeJobs: c.OneIn(3), access.RevokeCreated: c.OneIn(2)}
	for d := range access.Delegates(c.State(), time.Now().UnixMilli(), access.DelegateKinds...) {
		if d.User == "bob" && requested[d.Kind.EndedBy] {
			c.Commit(d.EndCommand("", "revoked"))
		}
	}
}

func (u *users) stopSchedules() {
	for _, job := range u.unfinishedJobs(func(j *pb.Job) bool { return j.Spec.Cron != nil }) {
		u.c.commitText(`stop_job {job_id: %q}`, job.Id)
	}
}

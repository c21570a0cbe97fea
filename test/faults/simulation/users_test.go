//go:build !race

package simulation

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/encoding/prototext"

	"llmos/cmd/llmos/submit"
	"llmos/fsm/access"
	"llmos/fsm/state"
	"llmos/fsm/stateversion"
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
	commonFields = "retries: 1000, lost_after: 10s"
	// maxBacklog is the number of pending jobs at which the users stop submitting batch jobs.
	maxBacklog = 5
)

// users generates the load. The members of the queue are ada, bob and guest. The administrator can
// revoke bob, and the login of guest expires.
type users struct {
	c            *cluster
	runs         int
	pushes       int
	keys         int
	serviceGPUs  int      // of each standalone service
	competes     bool     // long jobs compete for the quota of ownerQueue
	stoppedShell string   // ID
	stopped      []string // IDs of the jobs to continue
}

// commitText commits a command in the protobuf text format. It returns nil if there is no leader.
func (c *cluster) commitText(format string, args ...any) *pb.Result {
	command := &pb.Command{}
	c.FailOnError(prototext.Unmarshal(fmt.Appendf(nil, format, args...), command))
	return c.Commit(command)
}

func newUsers(c *cluster) *users {
	must := func(format string, args ...any) { c.FailOnError(fault.Of(c.commitText(format, args...).Fault)) }
	c.applyQueues(fmt.Sprintf("{name: team, network: %s%s}", Pick(c.World, "all", "none", "none"), Pick(c.World, "", ", store: /store")))
	c.removeLabLimits()
	c.setServingQuota("any")
	backfill := "easy"
	if c.OneIn(8) { // a pass then costs several times as much
		backfill = "conservative"
	}
	must(`set_scheduler_config {changes_multi_team: true,
		config {multi_team_off: true, checkpoint_retention_ms: %d, health_drain_percent: %d, order: %q, backfill: %q}}`,
		Pick(c.World, time.Minute, time.Hour, 0).Milliseconds(), c.promises.hooks.drainPercent,
		Pick(c.World, "fair", "fair", "fifo", "las"), backfill)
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
	must(`change_access {role {person: "ada", role: ACCESS_ROLE_MEMBER, queue: %q}}`, labQueue)
	must(`change_access {role {person: "ada", role: ACCESS_ROLE_MEMBER, queue: %q}}`, servingQueue)
	must(`change_secrets {set {queue: %q, name: "token", version: 1, sealed: "x"}}`, labQueue)
	must(`change_secrets {user: "bob", set {queue: "~bob", name: "token", version: 1, sealed: "x"}}`)
	must(`create_access_key {key {id: "key", user: "bob", secret_sha256: "%032d"}}`, 0)
	return &users{c: c, serviceGPUs: c.Rand.IntN(2), competes: c.Enabled("owner-competes")}
}

var userActions = []struct {
	name  string
	every time.Duration
	do    func(*users)
}{
	{"train", 50 * time.Second, (*users).submitRun},
	{"post-train", 50 * time.Second, (*users).submitRunWithServices},
	{"train-sites", 3 * time.Minute, (*users).submitSites},
	{"submit-other", 30 * time.Second, (*users).submitOtherJob},
	{"submit-mixed", 15 * time.Second, (*users).submitMixedJob},
	{"submit-ranked", 40 * time.Second, (*users).submitRankedJob},
	{"change-priority", 30 * time.Second, (*users).changePriority},
	{"delete-job", time.Minute, (*users).deleteJob},
	{"limit-lab", 2 * time.Minute, (*users).limitLab},
	{"shell", 30 * time.Second, (*users).useShell},
	{"sbatch", time.Minute, (*users).submitSlurmJob},
	{"scontrol", 20 * time.Second, (*users).changeSlurmJob},
	{"compete", 20 * time.Second, (*users).competeForQuota},
	{"serve-weights", 2 * time.Minute, (*users).serve},
	{"update-service", 90 * time.Second, (*users).updateService},
	{"limit-serving", 4 * time.Minute, (*users).limitServing},
	{"push", 40 * time.Second, (*users).pushModel},
	{"stop-trainer", 40 * time.Second, (*users).stopTrainer},
	{"change-something", 30 * time.Second, (*users).changeSomething},
	{"submit-refused", 4 * time.Minute, (*users).submitJobWithFailingProlog},
	{"create-key", time.Minute, (*users).createPersonalKey},
	{"revoke", 6 * time.Minute, (*users).revokeBob},
}

func (u *users) eventKinds() (kinds []EventKind) {
	pace := Setting[time.Duration](u.c.World, "pace", 1, 2, 4)
	for _, action := range userActions {
		do := func() {
			if u.canWork() && u.c.State().Artifact("base") != nil {
				action.do(u)
			}
		}
		kinds = append(kinds, EventKind{Name: action.name, Every: action.every / pace, Until: usersUntil, Do: do})
	}
	return kinds
}

func (u *users) canWork() bool { return u.c.Leader != nil && !u.c.State().Cluster().Paused }

// work does what the users do in every seed.
func (u *users) work() {
	switch {
	case !u.canWork():
	case u.c.State().Artifact("base") == nil:
		u.pushModel()
	case u.c.HappensAboutEvery(10 * time.Second):
		u.continueTrainer()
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
	if !strings.HasPrefix(fields, "command:") && !strings.Contains(fields, "roles:") {
		fields = "command: x, " + fields
	}
	file := "{queue: " + queue + ", " + commonFields + ", " + fields + "}"
	spec, err := jobspec.Parse(name+".yaml", []byte(file))
	u.c.FailOnError(err)
	u.c.recordFields(file)
	jobspec.NormalizeArray(spec.Array)
	jobspec.AddServicePorts(spec)
	u.c.FailOnError(schedulerinput.ResolveWholeNodes(u.c.State(), spec))
	return spec
}

func (u *users) submitSpec(user string, spec *pb.JobSpec, fields string) string {
	return u.commitSubmission(&pb.SubmitJob{User: user, Spec: spec, Update: spec.Service != nil}, fields)
}

func (u *users) commitSubmission(command *pb.SubmitJob, fields string) string {
	spec := command.Spec
	result := u.c.Commit(&pb.Command{Op: &pb.Command_SubmitJob{SubmitJob: command}})
	u.c.Logf("submit %s by %s: %s %s", result.JobId, command.User, fields, result.Fault.GetMessage())
	highest := u.c.State().Queue(spec.Queue).GetPriorityMax()
	exceedsPriority := highest > 0 && spec.Priority > highest
	if result.Fault.GetKind() == pb.ErrorKind_ERROR_KIND_INVALID && !exceedsPriority {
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

func (u *users) submitRun() { u.submitTrainer(0) }

func (u *users) submitRunWithServices() { u.submitTrainer(Pick(u.c.World, 1, 2)) }

// submitTrainer submits a trainer, often with an evaluation and a job that writes its input.
func (u *users) submitTrainer(replicas int) {
	w := u.c.World
	if len(u.unfinishedJobs(isTrainer)) >= maxOpenTrainers || u.hasBacklog() {
		return
	}
	u.runs++
	user := u.pickUser()
	label := fmt.Sprintf("r%d", u.runs)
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

// hasBacklog reports whether many jobs are pending. More jobs would make every pass slower, but would
// not change its decisions.
func (u *users) hasBacklog() bool {
	return len(u.unfinishedJobs(func(j *pb.Job) bool { return j.State == pb.JobState_JOB_STATE_PENDING && j.Parent == "" })) >= maxBacklog
}

func (u *users) submitOtherJob() {
	if u.hasBacklog() {
		return
	}
	kinds := [][2]string{
		{"urgent", "priority: high, count: 3, resources: {gpus: 1}"},
		{"array", "array: 3, inputs: [base], secrets: {T: token}"},
		{preparingJob, fmt.Sprintf("array: %d, outputs: [{path: out, artifact: shards}]", shardCount)},
		{"sweep", "sweep: {grid: {lr: [1, 2]}}, resources: {gpus: 1}, checkpoint: {path: out}"},
		{"elastic", "count: 1..3, resources: {gpus: 1}"},
		{"whole", "whole_node: true, resources: {gpus: 1}"},
		{"nightly", `cron: "@every 90s", inputs: [base], secrets: {T: token}`},
		{"report", `cron: {schedule: "* * * * *", time_zone: UTC, overlap: ` + Pick(u.c.World, "allow", "replace") + "}"},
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
	version := &pb.ArtifactVersion{Artifact: "base", ContentName: "base", SizeBytes: 1, Files: 1}
	version.ManifestSha256 = n.store.addUnreported(content{producer: fmt.Sprint("push-", u.pushes)})
	before := u.c.State()
	if before.Supports(stateversion.FilesSums) { // every third push changes only times
		version.FilesSha256 = content{producer: fmt.Sprint("files-", u.pushes-u.pushes/3)}.digest()
	}
	publish := &pb.PublishArtifact{NodeId: n.id, User: "ada", Queue: "team", AsQueue: "team", Version: version}
	result := u.c.Commit(&pb.Command{Op: &pb.Command_PublishArtifact{PublishArtifact: publish}})
	if result == nil || result.Fault != nil {
		return
	}
	newest := before.ArtifactVersion("base", before.Artifact("base").GetNewest())
	isDuplicate := len(newest.GetNodeIds()) > 0 && len(newest.FilesSha256) > 0 && slices.Equal(newest.FilesSha256, version.FilesSha256)
	if isDuplicate != (result.Version == newest.GetVersion()) {
		u.c.Failf("push %d returned version %d; the newest version was {%v}", u.pushes, result.Version, newest)
	}
}

// hasSaved reports whether j has a checkpoint or a closed round from which it can continue.
func (u *users) hasSaved(j *pb.Job) bool {
	if isSiteArray(j) {
		return u.c.canContinueRounds(j)
	}
	if j.Spec.Array != nil {
		first := u.c.State().Job(state.ChildJobID(j.Id, 0))
		return first.GetSavedMs() > 0 && first.State != pb.JobState_JOB_STATE_SUCCEEDED
	}
	return isTrainer(j) && j.SavedMs > 0
}

func (u *users) stopTrainer() {
	if jobs := u.unfinishedJobs(func(j *pb.Job) bool { return u.hasSaved(j) && !j.StopRequested && !isMixedJob(j) }); len(jobs) > 0 {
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
	if !state.IsJobFinished(job.GetState()) || !u.hasSaved(job) || c.lacksInput(job) || c.hasUnknownInput(job) {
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

// hasUnknownInput reports whether a restore has undone the choice of a job's input, and the producer has
// expired since. The servers must not guess that input.
func (c *cluster) hasUnknownInput(job *pb.Job) bool {
	return job.Epoch == 0 && len(job.Spec.After) > 0 && c.State().Job(job.Spec.After[0].Job) == nil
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
		fmt.Sprintf(`change_artifact {user: "ada", as_queue: "team", artifact {name: "shards"}, %s}`,
			Pick(c.World, `pin {reason: "in use"}, copies: 3`, `unpin: true`, `tags: "v1"`)),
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

func (u *users) stopEndlessJobs() {
	for _, job := range u.unfinishedJobs(func(j *pb.Job) bool { return j.Spec.Cron != nil || isShell(j) }) {
		u.c.commitText(`stop_job {job_id: %q}`, job.Id)
	}
}

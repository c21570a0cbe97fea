package main

import (
	"context"
	"fmt"
	"slices"
	"strconv"

	"llmos/proto/client"
	pb "llmos/proto/llmos/v1"
	"llmos/test/bench/simagent"
)

// A cluster below 200 nodes has fewer queues and services, and smaller racks.
const (
	minNodes            = 20
	maxQueues           = 100
	maxServices         = 200
	maxRackSize         = 10
	versionsPerNode     = 25
	versionsPerArtifact = 5
	smallJobRanks       = 2
	smallJobGPUs        = 2 // per rank
	ownJobs             = 5 // jobs of pollingUser
	commandsPerEntry    = 4096

	adminUser   = "u-admin"
	pollingUser = "u-alice"

	// The queues for the gang, the services and the sweep have a guarantee. Teams only borrow.
	rootQueue    = "org"
	gangQueue    = rootQueue + "/pretraining"
	sharedQueue  = rootQueue + "/shared"
	lendingQueue = rootQueue + "/lender"
)

// workload is a busy cluster. One gang has half of the nodes. Services, a sweep and small jobs fill
// the other nodes, except for the capacity of one rack.
type workload struct {
	*cluster
	api   *apiServer
	admin *client.Client

	rackSize             int
	teams                int
	gang                 string // job ID
	gangRanks            int
	sweep                string // job ID
	reclaimer            string // job ID
	runningBeforeReclaim int    // tasks
	lastStep             int64  // of the latest save
}

// gangOptions selects a variant of the gang.
type gangOptions struct {
	ranksPerNode int
	replace      bool // the gang keeps its nodes when a rank fails
}

// newWorkload builds the cluster. Agents respond without delay during the setup, so that the leader
// processes their reports in few batches.
func newWorkload(nodes int, gang gangOptions) (*workload, error) {
	rackSize := min(maxRackSize, nodes/10)
	c, err := newCluster(nodes, rackSize)
	if err != nil {
		return nil, err
	}
	w := &workload{cluster: c, api: newAPIServer(c), rackSize: rackSize, gangRanks: nodes / 2 * gang.ranksPerNode}
	w.admin = w.api.newClient(adminUser)
	for _, user := range []string{adminUser, pollingUser} {
		meet := &pb.ChangeAccess{Change: &pb.ChangeAccess_Meet{Meet: user}}
		if err := w.commit(&pb.Command{Op: &pb.Command_ChangeAccess{ChangeAccess: meet}}); err != nil {
			return nil, fmt.Errorf("create user %s: %w", user, err)
		}
	}
	if err := w.createQueues(); err != nil {
		return nil, fmt.Errorf("create the queues: %w", err)
	}
	if err := w.startGang(gang); err != nil {
		return nil, fmt.Errorf("start the gang: %w", err)
	}
	smallJobs, err := w.fillOtherNodes()
	if err != nil {
		return nil, fmt.Errorf("start the other jobs: %w", err)
	}
	for range simagent.KeptSaves - 1 {
		if err := w.save(w.gang); err != nil {
			return nil, err
		}
	}
	if err := w.save(append(smallJobs, w.gang)...); err != nil {
		return nil, err
	}
	if err := w.storeArtifacts(); err != nil {
		return nil, fmt.Errorf("store the artifacts: %w", err)
	}
	return w, nil
}

func (w *workload) close() {
	_ = w.admin.Close() // no call is in progress
	w.api.close()
}

// reclaimNodes returns the number of nodes that lendingQueue is guaranteed.
func (w *workload) reclaimNodes() int { return len(w.agents)/8 + w.rackSize }

func teamQueue(number int) string { return fmt.Sprint(rootQueue+"/team-", number) }

func (w *workload) createQueues() error {
	nodes := len(w.agents)
	queues := []*pb.Queue{{Name: rootQueue, Weight: 1}}
	add := func(name string, gpus int) {
		limit := &pb.QuotaLimit{Resource: "gpu", Nominal: int64(gpus) * 1000, Borrow: -1, Lend: -1}
		queues = append(queues, &pb.Queue{Name: name, Parent: rootQueue, Weight: 1, Limits: []*pb.QuotaLimit{limit}})
	}
	add(gangQueue, nodes/2*simagent.GPUs)
	add(sharedQueue, (nodes-nodes/2-w.reclaimNodes())*simagent.GPUs)
	add(lendingQueue, w.reclaimNodes()*simagent.GPUs)
	w.teams = min(maxQueues, nodes/2) - len(queues)
	for i := range w.teams {
		add(teamQueue(i), 0)
	}
	_, err := w.admin.SetQueues(context.Background(), &pb.SetQueuesRequest{Queues: queues})
	return err
}

func jobSpec(name, queue string, ranks, gpus int) *pb.JobSpec {
	role := &pb.RoleSpec{
		Name:      "worker",
		Count:     int32(ranks),
		Command:   []string{"python", "train.py"},
		Resources: &pb.Resources{CpuMilli: 1000, MemoryBytes: 1 << 30, Gpus: int32(gpus)},
	}
	return &pb.JobSpec{Name: name, Kind: pb.JobKind_JOB_KIND_BATCH, Queue: queue, Roles: []*pb.RoleSpec{role}}
}

func trainingSpec(name, queue string, ranks, gpus int) *pb.JobSpec {
	spec := jobSpec(name, queue, ranks, gpus)
	spec.Checkpoint = &pb.CheckpointSpec{Path: "ckpt", Keep: simagent.KeptSaves}
	spec.Retries = 10
	return spec
}

func serviceSpec(name string) *pb.JobSpec {
	spec := jobSpec(name, sharedQueue, 1, 1)
	spec.Kind = pb.JobKind_JOB_KIND_SERVICE
	spec.Roles[0].Ports = []string{"http"}
	spec.Service = &pb.ServiceSpec{ReplicasMin: 1, ReplicasMax: 1, Port: "http", Models: []string{name}}
	return spec
}

func sweepSpec(runs, parallel int) *pb.JobSpec {
	seeds := &pb.SweepParameter{Name: "seed"}
	for i := range runs {
		seeds.Values = append(seeds.Values, strconv.Itoa(i))
	}
	spec := jobSpec("sweep", sharedQueue, 1, 1)
	spec.Array = &pb.ArraySpec{Count: int32(runs), Parallel: int32(parallel), Parameters: []*pb.SweepParameter{seeds}}
	spec.Roles[0].Outputs = []*pb.OutputSpec{{Artifact: "model", Path: "out"}}
	return spec
}

// submit submits a job and returns its ID.
func submit(user *client.Client, spec *pb.JobSpec) (string, error) {
	resp, err := user.SubmitJob(context.Background(), &pb.SubmitJobRequest{RequestId: "submit-" + spec.Name, Spec: spec})
	if err != nil {
		return "", fmt.Errorf("submit %s: %w", spec.Name, err)
	}
	return resp.JobId, nil
}

// awaitRunning waits until exactly the given number of tasks are running.
func (w *workload) awaitRunning(tasks int) error {
	return w.settle(fmt.Sprint(tasks, " running tasks"), func() bool { return w.counts().Running == tasks })
}

func (w *workload) startGang(o gangOptions) (err error) {
	spec := trainingSpec("gang", gangQueue, w.gangRanks, simagent.GPUs/o.ranksPerNode)
	if o.replace {
		spec.OnFailure = pb.OnFailure_ON_FAILURE_REPLACE
	}
	spec.Framework = pb.Framework_FRAMEWORK_TENSORFLOW // every rank needs the addresses of all ranks
	if w.gang, err = submit(w.admin, spec); err != nil {
		return err
	}
	return w.awaitRunning(w.gangRanks)
}

// fillOtherNodes starts the services, the sweep and the small jobs. It returns the small jobs' IDs.
func (w *workload) fillOtherNodes() (smallJobs []string, err error) {
	nodes := len(w.agents)
	services := min(maxServices, nodes)
	for i := range services {
		if _, err := submit(w.admin, serviceSpec(fmt.Sprint("service-", i))); err != nil {
			return nil, err
		}
	}
	runs := nodes / 2
	if w.sweep, err = submit(w.admin, sweepSpec(2*nodes, runs)); err != nil {
		return nil, err
	}
	if err := w.awaitRunning(w.gangRanks + services + runs); err != nil {
		return nil, err
	}
	freeGPUs := (nodes-nodes/2-w.rackSize)*simagent.GPUs - services - runs
	poller := w.api.newClient(pollingUser)
	defer poller.Close()
	for i := range freeGPUs / (smallJobRanks * smallJobGPUs) {
		owner := w.admin
		if i < ownJobs {
			owner = poller
		}
		id, err := submit(owner, trainingSpec(fmt.Sprint("small-", i), teamQueue(i%w.teams), smallJobRanks, smallJobGPUs))
		if err != nil {
			return nil, err
		}
		smallJobs = append(smallJobs, id)
	}
	return smallJobs, w.awaitRunning(w.gangRanks + services + runs + smallJobRanks*len(smallJobs))
}

// save makes every rank of the jobs save a shard, and waits for the second copies.
func (w *workload) save(jobs ...string) error {
	w.lastStep += 100
	wanted := w.counts().Fetched
	st := w.machine.State()
	for _, id := range jobs {
		for task := range st.JobTasks(id, st.Job(id).Epoch) {
			wanted++
			if task.LocalRank == 0 {
				a := w.agentByID[task.NodeId]
				a.Save(id, w.lastStep, w.Now())
				w.sendReports(a)
			}
		}
	}
	return w.settle("the second copies of a save", func() bool { return w.counts().Fetched >= wanted })
}

// storeArtifacts publishes versionsPerNode versions on each node, with second copies in the next rack.
func (w *workload) storeArtifacts() error {
	var commands []*pb.Command
	total := len(w.agents) * versionsPerNode
	for i := range total {
		version := &pb.ArtifactVersion{
			Artifact:       fmt.Sprint("data-", i/versionsPerArtifact),
			ManifestSha256: simagent.Digest("data", i),
			ContentName:    "data",
			SizeBytes:      1 << 20,
			Files:          1,
		}
		publish := &pb.PublishArtifact{Version: version, NodeId: w.agents[i%len(w.agents)].Node.Id, User: adminUser}
		hold := &pb.HoldArtifact{
			NodeId:         w.agents[(i+w.rackSize)%len(w.agents)].Node.Id,
			Artifact:       version.Artifact,
			Version:        uint64(i%versionsPerArtifact + 1),
			ManifestSha256: version.ManifestSha256,
		}
		commands = append(commands, &pb.Command{Op: &pb.Command_PublishArtifact{PublishArtifact: publish}})
		commands = append(commands, &pb.Command{Op: &pb.Command_HoldArtifact{HoldArtifact: hold}})
	}
	for batch := range slices.Chunk(commands, commandsPerEntry) {
		if err := w.commit(batch...); err != nil {
			return err
		}
	}
	if err := w.settle("the artifacts' copies", func() bool { return w.counts().Unacked == 0 }); err != nil {
		return err
	}
	stored := 0
	for i := range total / versionsPerArtifact {
		for range w.machine.State().ArtifactVersions(fmt.Sprint("data-", i)) {
			stored++
		}
	}
	if stored != total {
		return fmt.Errorf("the state has %d artifact versions, want %d", stored, total)
	}
	return nil
}

package controller

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"llmos/fsm/access"
	"llmos/fsm/state"
	"llmos/fsm/stateversion"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/backoff"
	"llmos/proto/util/humanize"
	"llmos/server/scheduler"
	"llmos/server/schedulerinput"
)

// This file keeps a job pending until a node has imported the job's images. See agent/image/DESIGN.md.

const (
	maxImportsPerQueue  = 16
	maxJobsPerImport    = 1024
	maxKnownImages      = 64
	maxImportFailures   = 12 // covers about 6 minutes
	minImportRetryDelay = time.Second
	maxImportRetryDelay = time.Minute
	// An import that has failed is repeated while its jobs wait for a container runtime.
	minRepeatDelay = time.Minute
	maxRepeatDelay = time.Hour
)

// ImportImage is an effect that calls a node. The caller adds the queue's registry logins and the cluster's hosts to the
// request, and reports ImageImportProgressed events with the same ID.
type ImportImage struct {
	ID      uint64
	NodeID  string
	Request *pb.ImportImageRequest
}

// CancelImport is an effect that ends the call with an ID.
type CancelImport struct{ ID uint64 }

// ImageImportProgressed delivers a message of an import, or the error that has ended the call.
type ImageImportProgressed struct {
	ID       uint64
	Progress *pb.ImportImageProgress
	Err      error
}

func (ImportImage) isEffect()          {}
func (CancelImport) isEffect()         {}
func (ImageImportProgressed) isEvent() {}

// importKey has everything on which the result of an import depends.
type importKey struct {
	queue         string
	confined      bool
	name          string // as the job's spec has it
	reference     string // the pinned image, or else name
	architectures string // comma-separated
	isRepeat      bool   // the jobs do not wait, because a container runtime can run them
}

// imageImport is the state of the imports with one key. Only one of them runs at a time.
type imageImport struct {
	importKey
	waiting []string // IDs of the jobs that the last scheduling pass has skipped

	callID uint64 // 0 unless a node is importing
	nodeID string
	// The jobs that waited when the call started. A later job needs its own call, because the tag may have moved.
	served   []string
	progress *pb.ImportImageProgress
	results  []*pb.RecordImage // not committed yet

	steps stepRequests

	failures    int
	lastProblem string
	retryAt     time.Duration
}

func (m *imageImport) isActive() bool { return m.callID != 0 || len(m.results) > 0 }

// imageImportLoop starts the imports and commits their results.
type imageImportLoop struct {
	proposalSlot
	imports    []*imageImport
	byKey      map[importKey]*imageImport
	proposed   []*imageImport // whose results are in the proposal
	lastCallID uint64

	nodesState    *state.State
	sandboxNodes  []*pb.Node             // of nodesState, ready, and able to run imported images
	architectures map[[2]string][]string // of sandboxNodes, by queue and node constraint
}

// missingImages returns the imports for which a pending job must wait.
func (c *Controller) missingImages(j *pb.Job) []importKey {
	return slices.DeleteFunc(c.wantedImports(j), func(key importKey) bool { return key.isRepeat })
}

func (c *Controller) wantedImports(j *pb.Job) (keys []importKey) {
	for _, role := range j.Spec.GetRoles() {
		name := state.RegistryImage(j.Spec, role.Name)
		if name == "" || !c.st.Supports(stateversion.PinnedImages) {
			continue
		}
		pinned := state.FindImageRecord(c.st.Job, j).Find(name)
		if c.areReachable(pinned.GetContents()) {
			continue
		}
		architectures := c.sandboxArchitectures(j.Spec)
		key := c.newImportKey(j, name, pinned, architectures)
		key.isRepeat = pinned.GetImportProblem() != ""
		if len(architectures) > 0 && !slices.Contains(keys, key) {
			keys = append(keys, key)
		}
	}
	return keys
}

func (c *Controller) newImportKey(j *pb.Job, name string, pinned *pb.PinnedImage, architectures []string) importKey {
	key := importKey{queue: state.JobQueue(j.Spec), name: name, reference: cmp.Or(pinned.GetImage().GetReference(), name)}
	key.architectures = strings.Join(architectures, ",")
	key.confined = c.guard.IsConfined(c.st, j)
	return key
}

func (l *imageImportLoop) findOrAdd(key importKey) *imageImport {
	m := l.byKey[key]
	if m == nil {
		m = &imageImport{importKey: key}
		l.byKey[key] = m
		l.imports = append(l.imports, m)
	}
	return m
}

func (c *Controller) areReachable(contents []*pb.ArtifactRef) bool {
	isLost := func(ref *pb.ArtifactRef) bool { return !c.isOnReadyNode(c.st.ArtifactVersion(ref.Name, ref.Version)) }
	return len(contents) > 0 && !slices.ContainsFunc(contents, isLost)
}

func (c *Controller) refreshImportNodes() {
	l := &c.images
	if l.nodesState == c.st {
		return
	}
	l.nodesState = c.st
	l.sandboxNodes = nil
	l.architectures = map[[2]string][]string{}
	for n := range c.st.Nodes() {
		if n.GetEngine().GetSandboxArchitecture() != "" && n.State == pb.NodeState_NODE_STATE_READY {
			l.sandboxNodes = append(l.sandboxNodes, n)
		}
	}
}

// importNodes returns the nodes that can import and run the images of a queue.
func (c *Controller) importNodes(queue string) []*pb.Node {
	c.refreshImportNodes()
	return slices.DeleteFunc(slices.Clone(c.images.sandboxNodes), func(n *pb.Node) bool { return !state.NodeAllowsQueue(n, queue) })
}

func (c *Controller) sandboxArchitectures(spec *pb.JobSpec) []string {
	c.refreshImportNodes()
	where, _ := proto.Marshal(spec.GetPlacement().GetWhere()) // the state has only valid messages
	key := [2]string{state.JobQueue(spec), string(where)}
	architectures, isKnown := c.images.architectures[key]
	if !isKnown {
		architectures = schedulerinput.SandboxArchitectures(c.importNodes(key[0]), spec)
		c.images.architectures[key] = architectures
	}
	return architectures
}

func (l *imageImportLoop) forgetWaitingJobs() {
	for _, m := range l.imports {
		m.waiting = nil
	}
}

// waitForImages reports whether j lacks an image. If so, it requests the imports for jobs, which must be like j.
func (c *Controller) waitForImages(j *pb.Job, jobs func(yield func(*pb.Job) bool)) (mustWait bool) {
	for _, key := range c.wantedImports(j) {
		mustWait = mustWait || !key.isRepeat
		m := c.images.findOrAdd(key)
		if key.isRepeat && m.retryAt == 0 {
			m.retryAt = c.now + minRepeatDelay
		}
		for job := range jobs {
			if len(m.waiting) == maxJobsPerImport {
				break
			}
			m.waiting = append(m.waiting, job.Id)
		}
	}
	return mustWait
}

func (l *imageImportLoop) run(c *Controller) {
	if len(l.imports) == 0 {
		return
	}
	running := map[string]int{}
	l.imports = slices.DeleteFunc(l.imports, func(m *imageImport) bool {
		if m.callID != 0 && c.isAbandoned(m) {
			c.effects = append(c.effects, CancelImport{ID: m.callID})
			m.callID = 0
			m.waiting = slices.DeleteFunc(slices.Clone(m.waiting), c.hasEnded)
		}
		if m.callID != 0 {
			running[m.queue]++
		}
		isUnused := len(m.waiting) == 0 && !m.isActive() && m.steps.askedUntil <= c.now
		if isUnused {
			delete(l.byKey, m.importKey)
		}
		return isUnused
	})
	for _, m := range l.imports {
		isWanted := len(m.waiting)+len(m.steps.waiting) > 0
		if isWanted && !m.isActive() && m.retryAt <= c.now && running[m.queue] < maxImportsPerQueue {
			running[m.queue]++
			l.start(c, m)
		}
	}
	if !l.canPropose(c, false) {
		return
	}
	var commands []*pb.Command
	for _, m := range l.imports {
		for _, result := range m.results {
			commands = append(commands, &pb.Command{Op: &pb.Command_RecordImage{RecordImage: result}})
			l.proposed = append(l.proposed, m)
		}
	}
	if len(commands) > 0 {
		c.propose(l, commands)
	}
}

// isAbandoned reports whether no job needs the result of the current call.
func (c *Controller) isAbandoned(m *imageImport) bool {
	isUnfinished := func(id string) bool { return !c.hasEnded(id) }
	return !slices.ContainsFunc(m.served, isUnfinished) && !slices.ContainsFunc(m.steps.served, isUnfinished)
}

func (c *Controller) hasEnded(jobID string) bool {
	j := c.st.Job(jobID)
	return j == nil || state.IsJobFinished(j.State)
}

func (l *imageImportLoop) start(c *Controller, m *imageImport) {
	req := &pb.ImportImageRequest{Image: m.reference, Architectures: strings.Split(m.architectures, ","),
		Queue: m.queue, Confined: m.confined}
	artifact := state.ImageArtifact(c.st.Artifact, m.queue, m.confined, m.name)
	var newest *pb.ArtifactVersion
	for v := range c.st.ArtifactVersionsBefore(artifact, 0) {
		if v.Image == nil || !c.isOnReadyNode(v) || len(req.Known) == maxKnownImages {
			continue
		}
		if newest == nil {
			newest = v
		}
		known := &pb.StoredImage{Origin: v.Image, ManifestSha256: v.ManifestSha256, SizeBytes: v.SizeBytes, Files: v.Files}
		req.Known = append(req.Known, known)
	}
	nodes := slices.DeleteFunc(c.importNodes(m.queue), func(n *pb.Node) bool { return c.sessions[n.Id] == nil })
	if len(nodes) == 0 {
		m.retryAt = c.now + minImportRetryDelay
		return
	}
	// A node with the previous image downloads only the layers that have changed.
	rank := func(n *pb.Node) (r uint64) {
		if state.IsNodeInService(n) && n.Unfit == "" {
			r |= 1 << 63
		}
		if slices.Contains(newest.GetNodeIds(), n.Id) {
			r |= 1 << 62
		}
		return r | state.RendezvousScore([]byte(artifact), n.Id)>>2
	}
	slices.SortStableFunc(nodes, func(a, b *pb.Node) int { return cmp.Compare(rank(b), rank(a)) })
	l.lastCallID++
	m.callID = l.lastCallID
	m.nodeID = nodes[m.failures%len(nodes)].Id
	m.served = m.waiting
	m.steps.served = m.steps.waiting
	m.steps.waiting = nil
	m.progress = nil
	c.effects = append(c.effects, ImportImage{ID: m.callID, NodeID: m.nodeID, Request: req})
}

func (l *imageImportLoop) handleProgress(c *Controller, ev ImageImportProgressed) {
	i := slices.IndexFunc(l.imports, func(m *imageImport) bool { return m.callID == ev.ID })
	if i < 0 {
		return
	}
	m := l.imports[i]
	switch p := ev.Progress; {
	case m.isRepeat && (ev.Err != nil || p.Problem != ""):
		m.callID = 0
		m.failures++
		m.retryAt = c.now + backoff.Delay(minRepeatDelay, maxRepeatDelay, m.failures)
	case ev.Err != nil:
		m.callID = 0
		problem := fmt.Sprintf("node %s cannot import image %s: %s", c.nodeName(m.nodeID), m.name, fault.From(ev.Err).Fault.Message)
		if !m.retryLater(c, problem) {
			c.giveUpImport(m, problem, true)
		}
	case p.Problem != "":
		m.callID = 0
		c.giveUpImport(m, p.Problem, !p.IsTransient || !m.retryLater(c, p.Problem))
	case len(p.Images) > 0:
		m.callID = 0
		result := m.newResult()
		result.JobIds = slices.Concat(m.served, m.steps.served)
		result.Images = p.Images
		m.results = append(m.results, result)
	default:
		m.progress = p
	}
}

func (m *imageImport) newResult() *pb.RecordImage {
	return &pb.RecordImage{Name: m.name, Queue: m.queue, Confined: m.confined, NodeId: m.nodeID}
}

// retryLater records a failure, and reports whether another attempt is left.
func (m *imageImport) retryLater(c *Controller, problem string) bool {
	m.failures++
	if m.failures > maxImportFailures {
		m.failures = 0
		return false
	}
	m.lastProblem = problem
	m.retryAt = c.now + backoff.Delay(minImportRetryDelay, maxImportRetryDelay, m.failures-1)
	return true
}

// giveUpImport leaves an image to the container runtimes, which can have local images, mirrors and certificates. If isFinal
// is true, it also fails the jobs that no runtime can run.
func (c *Controller) giveUpImport(m *imageImport, problem string, isFinal bool) {
	if isFinal {
		m.lastProblem = problem
		m.steps.failedUntil = c.now + stepRequestLifetime
		m.steps.waiting = nil
	}
	passed, failed := m.newResult(), m.newResult()
	failed.FailsJobs = true
	canRun := c.runtimeCheck(m.name, isFinal)
	isAwaited := len(m.steps.served) > 0
	for _, id := range m.served {
		switch j := c.st.Job(id); {
		case j.GetState() != pb.JobState_JOB_STATE_PENDING:
		case canRun(j):
			passed.JobIds = append(passed.JobIds, id)
		case isFinal:
			failed.JobIds = append(failed.JobIds, id)
		default:
			isAwaited = true
		}
	}
	if !isAwaited { // the next job has all attempts, and starts the first one at once
		m.failures = 0
		m.retryAt = 0
	}
	for _, result := range []*pb.RecordImage{passed, failed} {
		if result.Problem = problem; len(result.JobIds) > 0 {
			m.results = append(m.results, result)
		}
	}
}

// runtimeCheck returns a function that reports whether a job fits on the nodes with a container runtime. The last chance of
// a job includes the nodes and the runtimes that are down, and the hosts that a pool may add.
func (c *Controller) runtimeCheck(image string, isLastChance bool) func(*pb.Job) bool {
	nodes := schedulerinput.RuntimeNodes(c.st, isLastChance)
	hasPools := len(slices.Collect(c.st.Pools())) > 0
	withoutImport := []*pb.PinnedImage{{Name: image, ImportProblem: "the import has failed"}}
	byParent := map[string]bool{}
	return func(j *pb.Job) bool {
		owner := cmp.Or(j.Parent, j.Id)
		fits, isKnown := byParent[owner]
		if isKnown || len(nodes) == 0 {
			return fits
		}
		job := c.guard.ConstrainJob(c.st, toSchedulerJob(c.st, j), j.Spec, access.JobLimit(j), withoutImport)
		if isLastChance && hasPools {
			fits = slices.ContainsFunc(nodes, func(n scheduler.Node) bool { return job.Where == nil || n.Satisfies(job.Where) })
		} else {
			fits = scheduler.CheckFeasible(job, nodes).Cause == scheduler.CauseNone
		}
		byParent[owner] = fits
		return fits
	}
}

func (l *imageImportLoop) proposalDone(c *Controller, ev ProposalDone, applied bool) {
	proposed := l.proposed
	l.proposed = nil
	if !applied {
		return
	}
	for i, m := range proposed {
		result := m.results[0]
		m.results = m.results[1:]
		m.waiting = nil // the next pass lists the jobs again
		if f := ev.Results[i].GetFault(); f != nil && result.Problem == "" && !m.retryLater(c, f.Message) && !m.isRepeat {
			c.giveUpImport(m, f.Message, true)
		} else if f == nil && result.Problem == "" {
			m.failures = 0
		}
	}
	c.planning.passNeeded = true
	c.planning.idlePasses.isUserWaiting = true
}

func (l *imageImportLoop) nextWakeup(c *Controller) (at time.Duration) {
	for _, m := range l.imports {
		at = earliestAfter(c.now, at, m.retryAt)
	}
	return at
}

// explainImageImport returns nil unless j waits for an image.
func (c *Controller) explainImageImport(j *pb.Job) *pb.Explanation {
	keys := c.missingImages(j)
	if len(keys) == 0 {
		return nil
	}
	x := &pb.Explanation{Reason: "importing image " + keys[0].name, Remedy: "no action is needed; the job uses no resources meanwhile"}
	switch m := c.images.byKey[keys[0]]; {
	case m == nil:
	case m.callID != 0 && m.progress.GetBytesTotal() > 0:
		done, total := humanize.Bytes(m.progress.Bytes), humanize.Bytes(m.progress.BytesTotal)
		x.Reason += fmt.Sprintf(" on node %s: %s of %s", c.nodeName(m.nodeID), done, total)
	case m.failures > 0:
		x.Reason += "; the last attempt failed: " + m.lastProblem
		x.Remedy = "llmos retries for a few minutes; to cancel the job, run: llmos stop " + j.Id
	}
	return x
}

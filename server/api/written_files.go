package api

import (
	"bytes"
	"context"
	"fmt"
	"math"
	"path"
	"slices"
	"strings"
	"time"

	"llmos/fsm/access"
	"llmos/fsm/state"
	"llmos/fsm/stateversion"
	"llmos/proto/compat"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/stored"
	"llmos/proto/taskconventions"
	"llmos/proto/util/humanize"
	"llmos/server/auth"
)

const (
	// collectedFilesRetention is how long the result of CollectFiles is kept. The task's node keeps
	// the files themselves, so the artifact has to outlive only the download.
	collectedFilesRetention = 24 * time.Hour
	// maxCollectedAttempts limits the attempts whose files one request collects.
	maxCollectedAttempts = 100
)

// fileCollector finds the written files of one rank of a job.
type fileCollector struct {
	*clusterService
	live   *state.State
	st     *state.State // contains the job, which may be archived
	job    *pb.Job
	rank   int32
	stored []*pb.ArtifactVersion // oldest attempt first
	resp   *pb.CollectFilesResponse
}

// CollectFiles returns the files that one rank of a job wrote into its private working directory.
// The files can contain the task's secrets, so the caller must be allowed to enter the task.
func (s *clusterService) CollectFiles(ctx context.Context, req *pb.CollectFilesRequest) (*pb.CollectFilesResponse, error) {
	live, err := s.b.ConsistentState(ctx)
	if err != nil {
		return nil, err
	}
	st, job, err := s.findJobForFiles(ctx, live, req.GetJobId(), req.GetRank())
	if err != nil {
		return nil, err
	}
	c := &fileCollector{clusterService: s, live: live, st: st, job: job, rank: req.GetRank(), stored: live.WrittenFiles(job, req.GetRank())}
	c.resp = &pb.CollectFilesResponse{JobId: job.Id, Queue: state.JobQueue(job.Spec)}
	notices := writtenFilesNotices(live, st, job)
	if req.GetStoredOnly() {
		c.resp.Warnings = notices
		return c.resp, c.addNewestStored(ctx)
	}
	tasks, err := c.findTasks(req)
	if err != nil {
		return nil, err
	}
	if state.RestoresWrittenFiles(job) && job.WrittenRanks > 0 && len(notices) == 0 {
		tasks = tasks[max(0, len(tasks)-1):] // the last attempt has all files that the user has not deleted
	}
	if len(tasks) > maxCollectedAttempts {
		tasks = tasks[len(tasks)-maxCollectedAttempts:]
		c.omitf("only the last %d attempts are included; to select an earlier attempt, add --attempt", maxCollectedAttempts)
	}
	isFirstVersionGone := len(c.stored) > 0 && c.stored[0].Version > 1 && st.Task(state.TaskID(job.Id, c.stored[0].Epoch-1, c.rank)) == nil
	if isFirstVersionGone && len(tasks) > 1 && c.stored[0].Epoch > 1 {
		c.omitf("llmos no longer has the files of the attempts before attempt %d", compat.AttemptNumber(job, c.stored[0].Epoch))
	}
	var failure error
	for _, task := range tasks {
		c.markReplacedPaths(task)
		if err := c.addTask(ctx, task); err != nil {
			failure = err
			c.warnf("the files of attempt %d are missing: %s", compat.AttemptNumber(job, task.Epoch), fault.From(err).Fault.Message)
			hadFiles := c.hasUnstoredFiles(task) || c.storedVersion(task.Epoch) != nil
			c.resp.Incomplete = c.resp.Incomplete || hadFiles || task == tasks[len(tasks)-1]
		}
	}
	if failure != nil && c.resp.Artifact == nil {
		return nil, failure
	}
	if deletions := resultDeletions(st, job); len(deletions) > 0 && c.resp.Artifact == nil {
		latest := deletions[len(deletions)-1]
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "job %s has no files to download: %s", job.Id, latest).
			Hint("to keep a file permanently, list it in the job's outputs")
	}
	return c.resp, nil
}

func (c *fileCollector) warnf(format string, args ...any) {
	c.resp.Warnings = append(c.resp.Warnings, fmt.Sprintf(format, args...))
}

// omitf reports files that the result is known to lack.
func (c *fileCollector) omitf(format string, args ...any) {
	c.warnf(format, args...)
	c.resp.Incomplete = true
}

// hasUnstoredFiles reports whether some files of a task were only on its node. Before state version 10,
// only the job records that fact.
func (c *fileCollector) hasUnstoredFiles(task *pb.Task) bool {
	if task.UnstoredFiles || c.job.FilesNotice == "" {
		return task.UnstoredFiles
	}
	for other := range c.st.Attempts(c.job.Id) {
		for t := range c.st.JobTasks(c.job.Id, other.Epoch) {
			if t.UnstoredFiles || t.PartialSave {
				return false
			}
		}
	}
	return true
}

// findTask returns the rank's task in an attempt, or nil. The state keeps only the latest task records, so an
// older task is known only by its stored files, and has no node.
func (c *fileCollector) findTask(epoch uint64) *pb.Task {
	id := state.TaskID(c.job.Id, epoch, c.rank)
	if task := c.st.Task(id); task != nil {
		return task
	}
	version := c.storedVersion(epoch)
	if version == nil {
		return nil
	}
	return &pb.Task{Id: id, JobId: c.job.Id, Epoch: epoch, Rank: c.rank, StartedMs: version.CreatedMs}
}

// storedVersion returns the newest version of an attempt's files, or nil. It prefers a version that a node
// still has.
func (c *fileCollector) storedVersion(epoch uint64) (found *pb.ArtifactVersion) {
	for _, v := range c.stored {
		if v.Epoch == epoch && (found == nil || len(v.NodeIds) > 0) {
			found = v
		}
	}
	return found
}

// markReplacedPaths records that a task's outputs and saves replace those paths in the files of the earlier
// attempts. The task's own written files lack these paths.
func (c *fileCollector) markReplacedPaths(task *pb.Task) {
	if c.resp.Artifact == nil {
		return
	}
	var paths []string
	for _, role := range c.job.Spec.Roles {
		for _, out := range role.Outputs {
			if role.Name == task.Role && task.State == pb.TaskState_TASK_STATE_SUCCEEDED {
				paths = append(paths, path.Clean(out.Path))
			}
		}
	}
	for _, step := range c.live.SavedSteps(c.job.Id) {
		if part := step.PartOfRank(c.rank); step.Usable && part.GetEpoch() == task.Epoch && part.Tree != nil && !part.Tree.RestoredEntry {
			paths = append(paths, path.Join(c.job.Spec.Checkpoint.GetPath(), part.Tree.EntryPath))
		}
	}
	for _, name := range paths {
		if name != "." && name != path.Clean(c.job.Spec.Checkpoint.GetPath()) {
			c.resp.Replaced = append(c.resp.Replaced, &pb.ReplacedPath{Path: name, Versions: int32(len(c.resp.Earlier) + 1)})
		}
	}
}

// findTasks returns the started tasks that req selects, oldest first.
func (c *fileCollector) findTasks(req *pb.CollectFilesRequest) (tasks []*pb.Task, err error) {
	st, job := c.st, c.job
	if state.IsParentJob(job) {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "%s has no tasks of its own", job.Id).Hint("to list its jobs, run: llmos ps -a --copies %s", job.Id)
	}
	for attempt := range st.Attempts(job.Id) {
		isSelected := req.GetAllAttempts() || attempt.Epoch == job.Epoch
		if req.GetAttempt() > 0 {
			isSelected = compat.AttemptNumber(job, attempt.Epoch) == req.Attempt
		}
		if task := c.findTask(attempt.Epoch); task != nil && isSelected {
			tasks = append(tasks, task)
		}
	}
	switch {
	case job.Epoch == 0 && !state.IsJobFinished(job.State):
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "job %s has not started", job.Id).Hint("to see the reason, run: llmos why %s", job.Id)
	case len(tasks) == 0 && req.GetAttempt() > 0:
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "job %s has no attempt %d with rank %d", job.Id, req.Attempt, req.Rank).
			Hint("to list the attempts, run: llmos why -v %s", job.Id)
	case len(tasks) == 0:
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "job %s ran no task with rank %d", job.Id, req.GetRank()).At("rank", 0)
	}
	for _, role := range job.Spec.Roles {
		if role.Name == tasks[0].Role && role.Workdir != "" {
			return nil, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "job %s did not run in a copy of uploaded code or a private directory", job.Id).
				Hint("look in %s; to download an output, run: llmos data pull NAME", role.Workdir)
		}
	}
	return slices.DeleteFunc(tasks, func(t *pb.Task) bool { return t.StartedMs == 0 }), nil
}

// addNewestStored adds the files with which a shell or notebook can continue.
func (c *fileCollector) addNewestStored(ctx context.Context) error {
	if len(c.stored) == 0 && c.job.WrittenRanks == 0 {
		return nil
	}
	if len(c.stored) == 0 || len(c.stored[len(c.stored)-1].NodeIds) == 0 {
		return fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "the files of %s have expired or are lost", c.job.Id).
			Hint("to start without them, run: llmos run --again %s", c.job.Id)
	}
	return c.addStored(ctx, c.stored[len(c.stored)-1])
}

// addTask adds the files of one task. The task's node has all of them, whereas the stored version
// has a size limit.
func (c *fileCollector) addTask(ctx context.Context, task *pb.Task) error {
	version := c.storedVersion(task.Epoch)
	if len(version.GetNodeIds()) == 0 {
		version = nil
	}
	onNode, err := c.storeOnNode(ctx, task)
	if n := onNode.GetOmittedFiles(); n > 0 {
		c.omitf("skipped %s that the task's user cannot read, or whose name or depth is not supported", humanize.Plural(n, "path"))
	}
	attempt := compat.AttemptNumber(c.job, task.Epoch)
	if lost := onNode.GetLostPaths(); len(lost) > 0 {
		c.omitf("llmos could not keep all files of attempt %d in %s", attempt, strings.Join(lost, ", "))
	}
	isOnlyCopyGone := len(onNode.GetManifestSha256()) == 0 && len(onNode.GetLostPaths()) == 0 && c.hasUnstoredFiles(task)
	if isOnlyCopyGone && (err == nil || version != nil) {
		c.omitf("the files of attempt %d that were only on its node are missing", attempt)
	}
	digest := onNode.GetManifestSha256()
	hasSaves := len(digest) == 0 && c.addPartialSaves(ctx, task)
	switch {
	case len(digest) > 0 && !bytes.Equal(digest, version.GetManifestSha256()):
		return c.publishFromNode(ctx, task.NodeId, onNode)
	case version == nil && hasSaves && c.wroteOnlySaves(task):
		return nil
	case version == nil:
		return err
	}
	return c.addStored(ctx, version)
}

func (c *fileCollector) storeOnNode(ctx context.Context, task *pb.Task) (*pb.StoreWrittenFilesResponse, error) {
	agent, _, err := c.agentClientByName(c.live, task.NodeId)
	if err != nil {
		return nil, fault.From(err).Hint("any files of this attempt are only on the node that ran the task")
	}
	// A task keeps its allocation until the agent has finished with the task's directory.
	resp, err := agent.StoreWrittenFiles(ctx, &pb.StoreWrittenFilesRequest{TaskId: task.Id, Live: c.live.Allocation(task.Id) != nil})
	if err != nil {
		return nil, fault.Crossed(err, false)
	}
	return resp, nil
}

// addStored adds a stored version. If the job has another owner or queue by now, the caller gets a
// temporary version with the same content.
func (c *fileCollector) addStored(ctx context.Context, v *pb.ArtifactVersion) error {
	artifact := c.live.Artifact(v.Artifact)
	if artifact.Queue == c.resp.Queue && access.CanReadArtifact(auth.FromContext(ctx).UserRecord(), artifact) {
		c.add(v.Artifact, v.Version)
		return nil
	}
	holder := max(0, slices.IndexFunc(v.NodeIds, func(id string) bool { return c.live.Node(id).GetState() == pb.NodeState_NODE_STATE_READY }))
	return c.publish(ctx, v.NodeIds[holder], &pb.ArtifactVersion{ManifestSha256: v.ManifestSha256, ContentName: v.ContentName, SizeBytes: v.SizeBytes, Files: v.Files})
}

func (c *fileCollector) publishFromNode(ctx context.Context, nodeID string, files *pb.StoreWrittenFilesResponse) error {
	stat := files.GetContent()
	return c.publish(ctx, nodeID, &pb.ArtifactVersion{ManifestSha256: files.GetManifestSha256(), ContentName: stat.GetName(), SizeBytes: stat.GetSizeBytes(), Files: stat.GetFiles()})
}

// publish records content on a node as a temporary version that is private to the caller.
func (c *fileCollector) publish(ctx context.Context, nodeID string, v *pb.ArtifactVersion) error {
	user, queue := callerUserID(ctx), c.resp.Queue
	v.Artifact = taskconventions.WrittenFilesArtifact(c.job.Id, c.job.SubmittedMs, c.rank, user+" "+queue)
	v.Source = taskconventions.WrittenFilesSource(c.job.Id, c.rank)
	v.Copies, v.KeepMs = 1, collectedFilesRetention.Milliseconds()
	publish := &pb.PublishArtifact{NodeId: nodeID, User: user, AsQueue: queue, Queue: queue, Version: v}
	if c.live.Supports(stateversion.Purposes) {
		publish.Purpose = &pb.ArtifactPurpose{Kind: stored.WrittenFiles, JobId: c.job.Id, Rank: c.rank}
	}
	res, err := c.proposeCommand(ctx, &pb.Command{Op: &pb.Command_PublishArtifact{PublishArtifact: publish}})
	if err != nil {
		return err
	}
	c.add(v.Artifact, res.Version)
	return nil
}

func (c *fileCollector) add(name string, version uint64) {
	if c.resp.Artifact != nil {
		c.resp.Earlier = append(c.resp.Earlier, c.resp.Artifact)
	}
	c.resp.Artifact = &pb.ArtifactRef{Name: name, Version: version}
}

// resultDeletions describes the deletions of a job's checkpoints and written files, oldest first.
func resultDeletions(st *state.State, job *pb.Job) (messages []string) {
	for _, e := range st.JobEvents(job.Id) {
		if e.Kind == state.ResultDeletedEvent {
			messages = append(messages, e.Message)
		}
	}
	return messages
}

// writtenFilesNotices describes the written files that a later attempt or job does not get. st
// contains the job, and live contains the artifacts.
func writtenFilesNotices(live, st *state.State, job *pb.Job) (notices []string) {
	if job.FilesNotice != "" {
		notices = append(notices, job.FilesNotice)
	}
	if !state.RestoresWrittenFiles(job) {
		return notices
	}
	stored := live.WrittenFiles(job, 0)
	neededMS := int64(math.MaxInt64) // when the following attempt was placed
	for _, attempt := range slices.Backward(slices.Collect(st.Attempts(job.Id))) {
		task := st.Task(state.TaskID(job.Id, attempt.Epoch, 0))
		if task.GetStartedMs() == 0 {
			continue
		}
		isMissing := task.State == pb.TaskState_TASK_STATE_LOST
		if i := slices.IndexFunc(stored, func(v *pb.ArtifactVersion) bool { return v.Epoch == attempt.Epoch }); i >= 0 {
			isMissing = stored[i].CreatedMs > neededMS || len(stored[i].NodeIds) == 0
		}
		if isMissing {
			return append(notices, fmt.Sprintf("the latest edits may be missing, because attempt %[1]d or its files were lost; "+
				"when its node is back, run: llmos pull --attempt %[1]d %[2]s; after a restore, also run: llmos data quarantine",
				compat.AttemptNumber(job, attempt.Epoch), job.Id))
		}
		neededMS = attempt.PlacedMs
	}
	return notices
}

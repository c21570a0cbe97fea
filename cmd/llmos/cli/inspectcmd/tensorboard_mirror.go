package inspectcmd

import (
	"context"
	"io"
	"os"
	"path/filepath"
	"time"

	"github.com/pkg/sftp"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/cmd/llmos/cli/datacmd"
	"llmos/cmd/llmos/cli/execcmd"
	"llmos/cmd/llmos/taskattach"
	"llmos/proto/client"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/removeall"
	"llmos/server/jobspec"
	"llmos/transport/dirtree"
)

// This file selects the source of each job's event files. The source is the local file system for a
// working directory that this machine shares, the task for another running job, and the files that
// `llmos pull` downloads for another finished job.

const (
	maxMirroredRuns = 1000
	taskCopyTimeout = 5 * time.Minute // a later refresh resumes the copy
)

// eventMirror keeps local copies of the event files of jobs.
type eventMirror struct {
	a       *clibase.App
	s       *clibase.Session
	timeout time.Duration
	rank    int32
	dir     string // temporary

	jobIDs    []string
	runs      map[string]*mirroredRun // by job ID
	filesSeen int                     // positive once any event file was found
}

// mirroredRun is the state of one job's copy.
type mirroredRun struct {
	sharedDir string       // the working directory, if this machine has it
	label     string       // the directory of the copy, which TensorBoard shows
	task      *sftp.Client // set while connected to the running task
	closeTask func()
	isFinal   bool
	warning   string // the last warning, which is not repeated
}

func (m *eventMirror) logDir() string { return filepath.Join(m.dir, "events") }

// resolveJobs pins the IDs of the jobs, because a newer job can take a name.
func (m *eventMirror) resolveJobs(ctx context.Context, jobs []string) error {
	for _, name := range jobs {
		id, err := clibase.ResolveJobID(ctx, m.s, &clibase.ConnectionFlags{Timeout: m.timeout}, name)
		if err != nil {
			return err
		}
		m.jobIDs = append(m.jobIDs, id)
	}
	return os.Mkdir(m.logDir(), 0o700)
}

// refresh copies new events, and reports whether the copies of all jobs are final. An error in one
// job is only a warning.
func (m *eventMirror) refresh(ctx context.Context) (isFinal bool, err error) {
	callCtx, cancel := context.WithTimeout(ctx, m.timeout)
	defer cancel()
	list, err := m.s.ListRuns(callCtx, &pb.ListRunsRequest{JobIds: m.jobIDs})
	if err != nil {
		return false, err
	}
	if len(list.Runs) > maxMirroredRuns {
		return false, clibase.InvalidInputf("the jobs have %d runs; the limit is %d", len(list.Runs), maxMirroredRuns).Hint("name only some runs; to find the best runs, use: llmos runs JOB")
	}
	isFinal = true
	copiedDirs := map[string]bool{}
	for _, run := range list.Runs {
		r, err := m.findRun(ctx, run.JobId)
		if err != nil {
			return false, err
		}
		if !r.isFinal && !copiedDirs[r.sharedDir] {
			err = m.copyRun(ctx, run, r)
			copiedDirs[r.sharedDir] = r.sharedDir != ""
		}
		if ctx.Err() != nil {
			return false, ctx.Err()
		}
		if err != nil && err.Error() != r.warning {
			r.warning = err.Error()
			m.a.Eprintf("warning: cannot copy the event files of %s: %v\n", run.JobId, err)
		}
		isPermanent := err == nil || fault.Kind(err) == pb.ErrorKind_ERROR_KIND_INVALID || fault.Kind(err) == pb.ErrorKind_ERROR_KIND_NOT_FOUND
		r.isFinal = client.Finished(run.State) && isPermanent
		isFinal = isFinal && r.isFinal
	}
	return isFinal, nil
}

// findRun returns the state of a job's copy. Jobs with the same shared directory have one copy.
func (m *eventMirror) findRun(ctx context.Context, id string) (*mirroredRun, error) {
	if r := m.runs[id]; r != nil {
		return r, nil
	}
	ctx, cancel := context.WithTimeout(ctx, m.timeout)
	defer cancel()
	view, err := m.s.GetJob(ctx, &pb.GetJobRequest{JobId: id})
	if err != nil {
		return nil, err
	}
	r := &mirroredRun{label: id, sharedDir: findSharedWorkdir(view.Job.GetSpec())}
	if r.sharedDir != "" && view.Job.Parent != "" {
		r.label = view.Job.Parent
	}
	for _, other := range m.runs { // unordered: all matches have the same label
		if r.sharedDir != "" && other.sharedDir == r.sharedDir {
			r.label = other.label
		}
	}
	m.runs[id] = r
	return r, nil
}

// findSharedWorkdir returns the job's working directory if the job runs in a directory that this
// machine also has. Otherwise, it returns "".
func findSharedWorkdir(spec *pb.JobSpec) string {
	for _, role := range spec.GetRoles() {
		if role.Image != "" || jobspec.FindInput(role, pb.InputUse_INPUT_USE_CODE) != nil || !filepath.IsAbs(role.Workdir) {
			continue
		}
		if info, err := os.Stat(role.Workdir); err == nil && info.IsDir() {
			return role.Workdir
		}
	}
	return ""
}

func (m *eventMirror) copyRun(ctx context.Context, run *pb.Run, r *mirroredRun) error {
	dest := filepath.Join(m.logDir(), r.label)
	if r.sharedDir != "" {
		return m.copyEventFiles(ctx, localEventSource(r.sharedDir), dest)
	}
	if run.State == pb.JobState_JOB_STATE_RUNNING {
		return m.copyFromTask(ctx, run.JobId, r, dest)
	}
	r.disconnect()
	if !client.Finished(run.State) {
		return nil
	}
	return m.copyFromFinishedJob(ctx, run.JobId, dest)
}

func (m *eventMirror) copyFromTask(ctx context.Context, id string, r *mirroredRun, dest string) (err error) {
	if r.task == nil {
		if err := m.connect(ctx, id, r); err != nil {
			return err
		}
	}
	defer time.AfterFunc(taskCopyTimeout, r.closeTask).Stop()
	if err = m.copyEventFiles(ctx, taskEventSource(r.task), dest); err != nil {
		r.disconnect()
	}
	return err
}

// connect starts an SFTP server in the job's task. The connection ends with ctx.
func (m *eventMirror) connect(ctx context.Context, id string, r *mirroredRun) (err error) {
	requests, requestsEnd := io.Pipe()
	responses, responsesEnd := io.Pipe()
	ctx, r.closeTask = context.WithCancel(ctx)
	remote := *m.a
	remote.In, remote.Out, remote.ErrOut = requests, responsesEnd, io.Discard
	go func() {
		err := execcmd.ExecInTask(ctx, &remote, m.s, &pb.ExecStart{JobId: id, Rank: m.rank, Command: taskattach.SFTPServerCommand()}, false)
		requests.CloseWithError(err)
		responsesEnd.CloseWithError(err)
	}()
	context.AfterFunc(ctx, func() { responses.Close() })
	defer time.AfterFunc(m.timeout, r.closeTask).Stop()
	if r.task, err = sftp.NewClientPipe(responses, requestsEnd); err != nil {
		r.disconnect()
	}
	return err
}

func (r *mirroredRun) disconnect() {
	if r.closeTask != nil {
		r.closeTask()
	}
	r.task, r.closeTask = nil, nil
}

func (m *eventMirror) copyFromFinishedJob(ctx context.Context, id, dest string) error {
	files, err := m.s.CollectFiles(ctx, &pb.CollectFilesRequest{JobId: id, Rank: m.rank})
	if err != nil || files.Artifact == nil {
		return err
	}
	tree, err := datacmd.ReadWrittenFiles(ctx, m.s, m.timeout, files.Artifact, files.Queue)
	if err != nil {
		return err
	}
	download := filepath.Join(m.dir, "download")
	defer func() { _ = removeall.Writable(download) }()
	events := tree.Select(func(e *dirtree.Entry) bool { return e.Mode.IsDir() || e.Mode.IsRegular() && isEventFile(e.Path) })
	if err := datacmd.Download(ctx, m.a, events, download, false); err != nil {
		return err
	}
	return m.copyEventFiles(ctx, localEventSource(download), dest)
}

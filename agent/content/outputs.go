package content

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"llmos/agent/checkpoint"
	"llmos/agent/exec"
	"llmos/agent/taskenv"
	"llmos/agent/taskfs"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
	"llmos/proto/util/ctxtime"
	"llmos/proto/util/humanize"
	"llmos/transport/chunk"
)

const (
	outputSpaceTimeout    = 10 * time.Minute // how long to wait for disk space to store an output
	outputSpaceRetryDelay = 10 * time.Second
	outputReportInterval  = 3 * time.Second // between reports of the progress of one output
)

// pendingOutput is an output that the servers have not recorded yet.
type pendingOutput struct {
	ack    *reportAck
	err    error
	path   string
	exists bool
}

// ReadOutputs stores the declared outputs of a successful task. waitForServers then waits without a
// timeout until the servers have recorded every output, and returns the task's final exit. It does not
// use the task's files. If the agent exits first, the next agent process repeats the work.
//
// A missing output fails the task. An output that exists but cannot be stored does not. It is
// retained on the node for a while and listed in UnsavedResults. warn is called while waiting for
// disk space, and with the progress of a large output.
func (mgr *Manager) ReadOutputs(ctx context.Context, a *pb.Assignment, warn func(reason string)) (waitForServers func(exec.Exit) exec.Exit) {
	pending := make([]pendingOutput, len(a.Outputs))
	for i, out := range a.Outputs {
		p := &pending[i]
		p.ack, p.err = mgr.storeOutput(ctx, a, out, warn)
		if ctx.Err() != nil {
			return func(end exec.Exit) exec.Exit { return end }
		}
		p.path, p.exists = mgr.findOutput(a, out.GetPath())
	}
	return func(end exec.Exit) exec.Exit { return mgr.waitForOutputs(ctx, a, pending, end) }
}

func (mgr *Manager) waitForOutputs(ctx context.Context, a *pb.Assignment, pending []pendingOutput, end exec.Exit) exec.Exit {
	var unstored []string
	for i, out := range a.Outputs {
		p := pending[i]
		if p.err == nil && !p.ack.wait(ctx) {
			p.err = errOutputCorrupt
		}
		if ctx.Err() != nil {
			return end
		}
		if p.err == nil {
			continue
		}
		reason := fmt.Sprintf("cannot store output %s as artifact %s: %s", out.GetPath(), out.GetArtifact(), rejectionReason(p.err))
		if !p.exists {
			end.State, end.Code, end.Reason = exec.Failed, 1, reason
			end.OutputMissing = true
			return end
		}
		unstored = append(unstored, reason+"; "+mgr.retainUnstoredPath(a.GetTask().GetId(), p.path))
	}
	end.UnsavedResults = strings.Join(unstored, "; ")
	return end
}

// findOutput returns the host path of an output, and whether the task has produced the output.
func (mgr *Manager) findOutput(a *pb.Assignment, name string) (path string, exists bool) {
	dir, rel := mgr.locateOutput(a, name)
	root, err := mgr.filesOf(a).open(dir)
	if err != nil {
		return "", false
	}
	defer root.Close()
	_, err = root.Stat(rel)
	return filepath.Join(dir, rel), !errors.Is(err, fs.ErrNotExist) && !errors.Is(err, syscall.ENOTDIR) && !errors.Is(err, taskfs.ErrHidden)
}

// errOutputCorrupt indicates that a stored output was found to be corrupt before the servers
// recorded it.
var errOutputCorrupt = errors.New("the stored copy was found to be corrupt before the servers recorded it")

// storeOutput adds one output to the store, reports it, and returns the pending acknowledgment.
func (mgr *Manager) storeOutput(ctx context.Context, a *pb.Assignment, out *pb.OutputSpec, warn func(reason string)) (*reportAck, error) {
	task := a.GetTask()
	key := checkpoint.Key{Artifact: out.GetArtifact(), Job: task.GetJobId(), Epoch: task.GetEpoch(), Rank: task.GetRank()}
	dir, rel := mgr.locateOutput(a, out.GetPath())
	root, err := mgr.filesOf(a).open(dir)
	if err != nil {
		return nil, err
	}
	defer root.Close()
	owner := -1
	if uid, _, err := mgr.site.OwnerIDs(a); err == nil {
		owner = uid
	}
	src := chunk.Source{Root: root, Path: rel, OwnerUID: owner, Quiescent: true}
	if src.RootAlias = mgr.site.StableWorkdir(a); taskenv.RunsInContainer(a) {
		src.RootAlias = cmp.Or(a.GetRole().GetWorkdir(), src.RootAlias)
	}
	deadline := mgr.now().Add(outputSpaceTimeout)
	for {
		src.OnCopied = newCopyReporter(out.GetPath(), mgr.now, warn)
		m, err := mgr.Store.Add(ctx, src)
		if err == nil {
			defer mgr.Store.Unpin(m.Digest())
			ref := checkpoint.Ref{Key: key, Name: m.Name(), Digest: m.Digest(), Size: m.TotalSize(), Files: m.NumFiles(), SavedMS: mgr.now().UnixMilli()}
			if err := mgr.Store.PutRef(ref); err != nil {
				return nil, err
			}
			return mgr.reportOutput(ref, out.GetTag(), readBuildInputs(root, rel)), nil
		}
		if !errors.Is(err, checkpoint.ErrNoSpace) || mgr.now().After(deadline) {
			return nil, err
		}
		if mgr.environments.evict(0, mgr.Store.Has) {
			continue
		}
		warn(fmt.Sprintf("output %s is waiting for free disk space on node %s", out.GetPath(), mgr.site.NodeName))
		if err := ctxtime.Sleep(ctx, outputSpaceRetryDelay); err != nil {
			return nil, err
		}
	}
}

// newCopyReporter returns a chunk.Source.OnCopied that periodically passes the progress to report.
func newCopyReporter(output string, now func() time.Time, report func(text string)) func(bytes int64) {
	var total int64
	reported := now()
	what := "output " + output
	if output == taskconventions.EnvironmentDir {
		what = "the environment"
	}
	return func(bytes int64) {
		if total += bytes; now().Sub(reported) >= outputReportInterval {
			reported = now()
			report(fmt.Sprintf("storing %s: %s copied", what, humanize.Bytes(total)))
		}
	}
}

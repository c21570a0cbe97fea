package save

import (
	"cmp"
	"context"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"llmos/agent/checkpoint"
	"llmos/agent/content/taskdir"
	"llmos/agent/envbuild"
	"llmos/agent/envspec"
	"llmos/agent/exec"
	"llmos/agent/taskenv"
	"llmos/agent/taskfs"
	"llmos/proto/limits"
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
	waitForAck func(context.Context) bool
	err        error
	path       string
	exists     bool
}

// ReadOutputs stores the declared outputs of a successful task. waitForServers then waits without a
// timeout until the servers have recorded every output, and returns the task's final exit. It does not
// use the task's files. If the agent exits first, the next agent process repeats the work.
//
// A missing output fails the task. An output that exists but cannot be stored does not. It is
// retained on the node for a while and listed in UnsavedResults. warn is called while waiting for
// disk space, and with the progress of a large output.
func (res *Results) ReadOutputs(ctx context.Context, a *pb.Assignment, warn func(reason string)) (waitForServers func(exec.Exit) exec.Exit) {
	pending := make([]pendingOutput, len(a.Outputs))
	for i, out := range a.Outputs {
		p := &pending[i]
		p.waitForAck, p.err = res.storeOutput(ctx, a, i, warn)
		if ctx.Err() != nil {
			return func(end exec.Exit) exec.Exit { return end }
		}
		p.path, p.exists = res.findOutput(a, out.GetPath())
	}
	return func(end exec.Exit) exec.Exit { return res.waitForOutputs(ctx, a, pending, end) }
}

func (res *Results) waitForOutputs(ctx context.Context, a *pb.Assignment, pending []pendingOutput, end exec.Exit) exec.Exit {
	var unstored []string
	for i, out := range a.Outputs {
		p := pending[i]
		if p.err == nil && !p.waitForAck(ctx) {
			p.err = errOutputCorrupt
		}
		if ctx.Err() != nil {
			return end
		}
		if p.err == nil {
			continue
		}
		reason := fmt.Sprintf("cannot store output %s as artifact %s: %s", out.GetPath(), out.GetArtifact(), rejectionReason(p.err))
		if _, isWrong := errors.AsType[wrongOutputError](p.err); isWrong || !p.exists {
			end.State, end.Code, end.Reason = exec.Failed, 1, reason
			end.OutputMissing = true
			return end
		}
		unstored = append(unstored, reason+"; "+retainUnstoredPath(res.manager, a.GetTask().GetId(), p.path))
	}
	end.UnsavedResults = strings.Join(unstored, "; ")
	return end
}

// findOutput returns the host path of an output, and whether the task has produced the output.
func (res *Results) findOutput(a *pb.Assignment, name string) (path string, exists bool) {
	dir, rel := res.locateOutput(a, name)
	root, err := res.manager.Task(a).Open(dir)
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

// storeOutput adds the task's i-th output to the store, reports it, and returns a function that waits
// for the acknowledgment.
func (res *Results) storeOutput(ctx context.Context, a *pb.Assignment, i int, warn func(reason string)) (waitForAck func(context.Context) bool, err error) {
	task, out := a.GetTask(), a.Outputs[i]
	key := checkpoint.Key{Artifact: out.GetArtifact(), Job: task.GetJobId(), Epoch: task.GetEpoch(), Rank: task.GetRank()}
	dir, rel := res.locateOutput(a, out.GetPath())
	root, err := res.manager.Task(a).Open(dir)
	if err != nil {
		return nil, err
	}
	defer root.Close()
	owner := -1
	if uid, _, err := res.manager.Site().OwnerIDs(a); err == nil {
		owner = uid
	}
	src := chunk.Source{Root: root, Path: rel, OwnerUID: owner, Quiescent: true}
	if res.hasSharedOutputs(a) && dir == res.manager.Site().Workdir(a) { // a tmpfs belongs to one task
		src.Verify = func() error { return res.checkLease(a, i) }
		if src.Omit, err = res.selectOmittedFiles(ctx, a, i, root, rel); err != nil {
			return nil, err
		}
	}
	if src.RootAlias = res.manager.Site().StableWorkdir(a); taskenv.RunsInContainer(a) {
		src.RootAlias = cmp.Or(a.GetRole().GetWorkdir(), src.RootAlias)
	}
	deadline := res.manager.Now().Add(outputSpaceTimeout)
	for {
		src.OnCopied = newCopyReporter(out.GetPath(), res.manager.Now, warn)
		m, err := res.manager.Store.Add(ctx, src)
		if err == nil {
			defer res.manager.Store.Unpin(m.Digest())
			ref := checkpoint.Ref{Key: key, Name: m.Name(), Digest: m.Digest(), Size: m.TotalSize(), Files: m.NumFiles(), SavedMS: res.manager.Now().UnixMilli()}
			if err := res.manager.Store.PutRef(ref); err != nil {
				return nil, err
			}
			return res.manager.ReportOutput(ref, out.GetTag(), readBuildInputs(root, rel)), nil
		}
		if !errors.Is(err, checkpoint.ErrNoSpace) || res.manager.Now().After(deadline) {
			return nil, err
		}
		if res.manager.EvictIdleEnvironments() {
			continue
		}
		warn(fmt.Sprintf("output %s is waiting for free disk space on node %s", out.GetPath(), res.manager.Site().NodeName))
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

// locateOutput returns the base directory and relative path of a task output. The output may be in
// the tmpfs, because frameworks write the final model next to their checkpoints.
func (res *Results) locateOutput(a *pb.Assignment, name string) (dir, rel string) {
	name = filepath.Clean(name) // the store rejects paths such as ./out/
	dir = res.manager.Site().Workdir(a)
	memoryDir, link := res.manager.Task(a).MemoryDirAndLink()
	if memoryDir == "" {
		return dir, name
	}
	if home, err := res.manager.Task(a).Open(dir); err == nil {
		defer home.Close()
		_, checkpointDir := res.manager.Task(a).LocateCheckpointDir()
		if moved := findMemoryLink(res.manager.Task(a), home, checkpointDir); moved != "" {
			link = filepath.Join(dir, moved)
		}
	}
	below, err := taskenv.RelPathWithin(link, filepath.Join(dir, name))
	if err != nil {
		return dir, name
	}
	if base := filepath.Base(link); below == "." && base != checkpoint.SavesDirName && !strings.HasPrefix(base, taskdir.ResumeDirName) {
		// Name the artifact after the directory name that the task used.
		_ = os.Symlink(checkpoint.SavesDirName, filepath.Join(memoryDir, base))
		if to, _ := os.Readlink(filepath.Join(memoryDir, base)); to == checkpoint.SavesDirName {
			return memoryDir, base
		}
	}
	return memoryDir, filepath.Join(checkpoint.SavesDirName, below)
}

// readBuildInputs returns the inputs that a build job has recorded in its output, or nil.
func readBuildInputs(workdir *taskfs.Dir, output string) (list []*pb.BuildInput) {
	const maxFileBytes = 256 << 10
	if output != taskconventions.EnvironmentDir {
		return nil
	}
	f, err := workdir.OpenFile(filepath.Join(output, envbuild.InputsFile), os.O_RDONLY, 0)
	if err != nil {
		return nil
	}
	defer f.Close()
	var inputs envspec.Inputs
	if json.NewDecoder(io.LimitReader(f, maxFileBytes)).Decode(&inputs) != nil || len(inputs) > limits.BuildInputs {
		return nil
	}
	for _, name := range slices.Sorted(maps.Keys(inputs)) {
		digest, err := hex.DecodeString(inputs[name])
		if err != nil || len(digest) > limits.BuildInputDigestBytes || len(name) > limits.BuildInputNameBytes {
			return nil
		}
		list = append(list, &pb.BuildInput{Name: name, Digest: digest})
	}
	return list
}

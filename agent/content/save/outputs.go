package save

import (
	"context"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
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
	"llmos/transport/dirtree"
)

const (
	outputSpaceTimeout    = 10 * time.Minute // how long to wait for disk space to store an output
	outputSpaceRetryDelay = 10 * time.Second
	outputReportInterval  = 3 * time.Second // between reports of the progress of one output
	maxOutputFiles        = 1 << 20         // the servers reject a version with more files
)

// pendingOutput is an output that the servers have not recorded yet.
type pendingOutput struct {
	spec        *pb.OutputSpec
	manifest    *chunk.Manifest // pinned in the store
	buildInputs []*pb.BuildInput
	notice      string // for the job's owner
}

// ReadOutputs stores the declared outputs of a successful task. waitForServers then waits without a
// timeout until the servers have recorded every output, and returns the task's final exit. It does not
// use the task's files. If the agent exits first, the next agent process repeats the work.
//
// An output that cannot be stored fails the task, and the servers then learn of no output. parts are
// the files of the role's other tasks. warn is called while waiting for disk space, and with the progress
// of a large output. notify receives the notices about stored outputs.
func (res *Results) ReadOutputs(
	ctx context.Context, a *pb.Assignment, parts []*pb.OutputPart, warn, notify func(text string),
) (waitForServers func(exec.Exit) exec.Exit) {
	var pending []pendingOutput
	defer func() {
		for _, p := range pending {
			res.manager.Store.Unpin(p.manifest.Digest())
		}
	}()
	for i, out := range a.Outputs {
		p, err := res.storeMergedOutput(ctx, a, i, parts, warn)
		if err != nil {
			return func(end exec.Exit) exec.Exit { return res.failForOutput(ctx, a, out, err, end) }
		}
		pending = append(pending, p)
		if p.notice != "" {
			notify(p.notice)
		}
	}
	for _, out := range a.OutputParts {
		m, err := res.storePart(ctx, a, out, warn)
		if err != nil {
			return func(end exec.Exit) exec.Exit { return res.failForOutput(ctx, a, out, err, end) }
		}
		if m != nil {
			pending = append(pending, pendingOutput{spec: out, manifest: m})
		}
	}
	return res.reportOutputs(ctx, a, pending)
}

func (res *Results) reportOutputs(ctx context.Context, a *pb.Assignment, pending []pendingOutput) func(exec.Exit) exec.Exit {
	task := a.GetTask()
	acks := make([]func(context.Context) bool, len(pending))
	for i, p := range pending {
		m := p.manifest
		key := checkpoint.Key{Artifact: p.spec.GetArtifact(), Job: task.GetJobId(), Epoch: task.GetEpoch(), Rank: task.GetRank()}
		ref := checkpoint.NewRef(key, m)
		ref.SavedMS = res.manager.Now().UnixMilli()
		if err := res.manager.Store.PutRef(ref); err != nil {
			return func(end exec.Exit) exec.Exit { return res.failForOutput(ctx, a, p.spec, err, end) }
		}
		acks[i] = res.manager.ReportOutput(ref, p.spec.GetTag(), p.buildInputs)
	}
	return func(end exec.Exit) exec.Exit {
		for i, waitForAck := range acks {
			if !waitForAck(ctx) {
				return res.failForOutput(ctx, a, pending[i].spec, errOutputCorrupt, end)
			}
		}
		return end
	}
}

// failForOutput returns the exit of a task whose output could not be stored.
func (res *Results) failForOutput(ctx context.Context, a *pb.Assignment, out *pb.OutputSpec, err error, end exec.Exit) exec.Exit {
	if ctx.Err() != nil {
		return end
	}
	what := out.GetPath()
	if !slices.Contains(a.OutputParts, out) {
		what += " as artifact " + out.GetArtifact()
	}
	_, end.Blameless = errors.AsType[lostPartError](err)
	return FailWithoutOutput(end, fmt.Sprintf("cannot store output %s: %s", what, rejectionReason(err)))
}

// FailWithoutOutput returns the exit of a task whose program has succeeded, but whose outputs are not
// stored. The outputs then count as written files, and the job is not retried.
func FailWithoutOutput(end exec.Exit, reason string) exec.Exit {
	end.State = exec.Failed
	end.Code = 1
	end.Reason = reason
	end.OutputMissing = true
	return end
}

// errOutputCorrupt indicates that a stored output was found to be corrupt before the servers
// recorded it.
var errOutputCorrupt = errors.New("the stored copy was found to be corrupt before the servers recorded it")

// outputSource is an open output.
type outputSource struct {
	path        string          // relative to base
	omit        map[string]bool // the paths, relative to base, that are not stored
	verify      func() error    // see chunk.TreeSource
	base        *taskfs.Dir
	linked      *linkedRoot
	isInHostDir bool // other tasks can have the same directory
}

func (res *Results) openOutput(a *pb.Assignment, out *pb.OutputSpec) (*outputSource, error) {
	site := res.manager.Site()
	dir, rel := res.locateOutput(a, out.GetPath())
	base, err := res.manager.Task(a).Open(dir)
	if err != nil {
		return nil, err
	}
	linked, err := res.openLinkedRoot(a, base, rel)
	if err != nil {
		_ = base.Close() // nothing was written
		return nil, err
	}
	src := &outputSource{path: rel, base: base, linked: linked}
	src.isInHostDir = dir == site.Workdir(a) && dir != exec.HomeDir(site.TaskDir(a.GetTask().GetId()))
	return src, nil
}

func (s *outputSource) close() {
	s.linked.Close()
	_ = s.base.Close() // nothing was written
}

// storeOutput adds the task's own files of its i-th output to the store.
func (res *Results) storeOutput(ctx context.Context, a *pb.Assignment, i int, warn func(reason string)) (pendingOutput, error) {
	p := pendingOutput{spec: a.Outputs[i]}
	src, err := res.openOutput(a, p.spec)
	if err != nil {
		return p, err
	}
	defer src.close()
	if src.isInHostDir {
		src.verify = func() error { return res.checkLease(a, i) }
		if src.omit, err = res.selectOmittedFiles(ctx, a, i, src.base, src.path); err != nil {
			return p, err
		}
	}
	p.buildInputs = readBuildInputs(src.base, src.path)
	p.manifest, err = res.addOutput(ctx, p.spec, src, warn)
	return p, err
}

func (res *Results) addOutput(ctx context.Context, out *pb.OutputSpec, src *outputSource, warn func(string)) (*chunk.Manifest, error) {
	return res.waitForSpace(ctx, out, warn, func() (*chunk.Manifest, error) {
		isOmitted := func(e *dirtree.ListedEntry) bool { return src.omit[e.SourcePath()] }
		l, err := dirtree.Walk(ctx, src.linked, src.path, path.Base(src.path), dirtree.WalkOptions{Skip: isOmitted})
		if err != nil {
			return nil, err
		}
		o := dirtree.SaveOptions{Verify: src.verify, OnCopied: newCopyReporter(out.GetPath(), res.manager.Now, warn)}
		return l.Save(ctx, res.manager.Store.Store, o)
	})
}

// waitForSpace repeats add while the store lacks disk space.
func (res *Results) waitForSpace(
	ctx context.Context, out *pb.OutputSpec, warn func(string), add func() (*chunk.Manifest, error),
) (*chunk.Manifest, error) {
	deadline := res.manager.Now().Add(outputSpaceTimeout)
	for {
		m, err := add()
		if err == nil {
			return m, res.checkFileCount(m)
		}
		if !errors.Is(err, checkpoint.ErrNoSpace) || res.manager.Now().After(deadline) {
			return m, err
		}
		if res.manager.EvictIdleCopies() {
			continue
		}
		warn(fmt.Sprintf("output %s is waiting for free disk space on node %s", out.GetPath(), res.manager.Site().NodeName))
		if err := ctxtime.Sleep(ctx, outputSpaceRetryDelay); err != nil {
			return nil, err
		}
	}
}

// checkFileCount unpins an output that the servers would reject.
func (res *Results) checkFileCount(m *chunk.Manifest) error {
	if files, _ := dirtree.Measure(m); files > maxOutputFiles {
		res.manager.Store.Unpin(m.Digest())
		return fmt.Errorf("the output has %d files, and the limit is %d; put small files into archives", files, maxOutputFiles)
	}
	return nil
}

// newCopyReporter returns a chunk.TreeSource.OnCopied that periodically passes the progress to report.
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

package jobspec

import (
	"fmt"
	"path"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"llmos/proto/fault"
	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
)

// maxCheckpointReplicas is the maximum number of nodes that store each checkpoint.
const maxCheckpointReplicas = 16

// decodeCheckpoint decodes the checkpoint field. A bare duration is shorthand for the checkpoint
// interval.
func (d *decoder) decodeCheckpoint(n *yamlNode, field string, s *pb.JobSpec) {
	if n.kind != kindMapping {
		d.quantityReader(&s.CheckpointEveryMs, ParseDuration)(n, field)
		return
	}
	c, ranks := &pb.CheckpointSpec{}, ""
	d.decodeMapping(n, field+".", []fieldRule{
		{"path", d.stringReader(&c.Path)},
		{"every", d.quantityReader(&s.CheckpointEveryMs, ParseDuration)},
		{"memory", d.quantityReader(&c.MemoryEveryMs, ParseDuration)},
		{"keep", func(n *yamlNode, field string) {
			d.intReader(&c.Keep)(n, field)
			if n.kind == kindNumber && c.Keep == 0 {
				d.addErrorf(field, n.line, "0 checkpoints are nothing to go on from").Hint("keep 1 or more, or leave checkpoint out")
			}
		}},
		{"copies", d.intReader(&c.Copies)},
		{"ranks", d.enumReader(&ranks, "first", "each")},
		{"restart", d.quantityReader(&s.RestartMs, ParseDuration)},
	})
	c.Ranks = map[string]pb.CheckpointRanks{"first": pb.CheckpointRanks_CHECKPOINT_RANKS_FIRST,
		"each": pb.CheckpointRanks_CHECKPOINT_RANKS_EACH}[ranks]
	if c.Path != "" || c.Keep != 0 || c.Copies != 0 || c.MemoryEveryMs != 0 || ranks != "" {
		s.Checkpoint = c
	}
}

// ParseResume parses a reference to a checkpoint: train-1@1200 for a specific step, or train-1 for
// the job's latest checkpoint.
func ParseResume(text string) (*pb.ResumeSpec, error) {
	job, step, present := strings.Cut(text, "@")
	r := &pb.ResumeSpec{Job: job}
	if !present {
		return r, nil
	}
	n, err := strconv.ParseInt(step, 10, 64)
	if err != nil || n < 1 {
		return nil, invalidf("%s is not a step", quoteInput(step)).Hint("write such as %s@1200, or %s for the newest; llmos checkpoints %s lists them", job, job, job)
	}
	r.Step = n
	return r, nil
}

func (d *decoder) decodeResume(n *yamlNode, field string, s *pb.JobSpec) {
	if n.kind != kindString {
		d.addTypeError(n, field, "a job and a step").Hint("such as train-1@1200, or train-1 for its newest")
		return
	}
	r, err := ParseResume(n.text)
	if err != nil {
		d.addParseError(n, field, err)
		return
	}
	s.Resume = r
}

// checkCheckpointAndResume validates the checkpoint and resume fields.
func (vl *validator) checkCheckpointAndResume(s *pb.JobSpec) {
	if k := s.Checkpoint; k != nil {
		if k.Keep != 0 {
			vl.checkIntRange("checkpoint.keep", int64(k.Keep), 1, limits.Checkpoints)
		}
		if k.Copies != 0 {
			vl.checkIntRange("checkpoint.copies", int64(k.Copies), 1, maxCheckpointReplicas)
		}
		if k.Ranks < 0 || k.Ranks > pb.CheckpointRanks_CHECKPOINT_RANKS_EACH {
			vl.addErrorf("checkpoint.ranks", "%d is not known", k.Ranks).Hint("use first or each")
		}
		vl.checkOptionalDuration("checkpoint.memory", k.MemoryEveryMs)
		vl.checkCheckpointPath(s, k.Path)
	}
	if r := s.Resume; r != nil {
		switch {
		case !isValidJobRef(r.Job):
			vl.addErrorf("resume", "%s is neither a job's name nor an ID", quoteInput(r.Job)).Hint("such as train, or train-1@1200")
		case r.Step < 0:
			vl.addErrorf("resume", "step %d is less than none", r.Step).Hint("leave the step out for the newest")
		case s.Array != nil || s.Cron != nil:
			vl.addErrorf("resume", "the copies of an array or a cron job do not go on from a checkpoint").Hint("leave resume out, or run one job")
		}
	}
}

// checkCheckpointPath checks that the checkpoint directory p is inside the working directory of
// every role. For a role with an image, p must instead be a valid mount point in the container.
func (vl *validator) checkCheckpointPath(s *pb.JobSpec, p string) {
	const field = "checkpoint.path"
	if p == "" {
		return
	}
	vl.checkString(field, p, limits.TextBytes)
	if !path.IsAbs(p) && !filepath.IsLocal(p) {
		vl.addErrorf(field, "%s leads out of the working directory", quoteInput(p)).Hint("write a folder below it, such as ckpt")
		return
	}
	for _, r := range s.Roles {
		if r.GetImage() != "" {
			if e := validateContainerCheckpointDir(r, p); e != nil {
				vl.errs = append(vl.errs, e.At(field, 0))
				return
			}
			continue
		}
		within := fmt.Sprintf("its working directory %s", r.GetWorkdir())
		if r.GetWorkdir() == "" {
			within = "its working directory, which is made for the task"
		} else if rel, err := filepath.Rel(r.Workdir, p); err == nil && filepath.IsLocal(rel) {
			continue
		}
		if path.IsAbs(p) {
			vl.addErrorf(field, "%s of role %s is not below %s", quoteInput(p), r.GetName(), within).Hint("write it as seen from there, such as ckpt")
			return // other roles would probably repeat the same error
		}
	}
}

// A checkpoint directory in a container may not be at or below any of kernelDirs. It also may not
// equal any of imageSystemDirs, because the mount would hide files that the image needs.
var (
	kernelDirs      = []string{"/proc", "/sys", "/dev"}
	imageSystemDirs = []string{"/", "/bin", "/boot", "/etc", "/home", "/lib", "/lib32", "/lib64", "/opt", "/root", "/run", "/sbin", "/tmp", "/usr", "/usr/bin", "/usr/lib",
		"/usr/local", "/usr/local/bin", "/usr/local/lib", "/usr/sbin", "/usr/share", "/var"}
)

// validateContainerCheckpointDir checks that the task's private checkpoint directory can be mounted
// at p in the container of r. It returns nil if p is valid.
func validateContainerCheckpointDir(r *pb.RoleSpec, p string) *fault.Error {
	at := path.Clean(p)
	if !path.IsAbs(p) {
		if r.GetWorkdir() == "" {
			return nil // relative to the task's private working directory
		}
		at = path.Join(r.Workdir, p)
	}
	below := func(dir string) bool {
		return at == dir || strings.HasPrefix(at, strings.TrimSuffix(dir, "/")+"/")
	}
	if slices.ContainsFunc(kernelDirs, below) || slices.Contains(imageSystemDirs, at) {
		return invalidf("%s is a system folder of image %s", fault.Quoted(at), fault.Quoted(r.Image)).Hint("write a folder that has only checkpoints, such as /workspace/ckpt")
	}
	if r.Workdir != "" && at == path.Clean(r.Workdir) {
		return invalidf("%s is all of the working directory of role %s, whose files it would hide", fault.Quoted(at), r.Name).Hint("write a folder below it, such as ckpt")
	}
	for _, m := range r.Mounts {
		if target := mountTarget(m); below(target) {
			return invalidf("%s lies in the mount %s, where it stays on the node anyway", fault.Quoted(at), fault.Quoted(formatMount(m))).
				Hint("write a folder outside of it, or leave checkpoint out and load from there yourself")
		}
	}
	return nil
}

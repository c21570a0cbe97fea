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

// maxModelPatterns is the maximum length of checkpoint.model.
const maxModelPatterns = 16

// decodeCheckpoint decodes the checkpoint field. A bare duration is shorthand for the checkpoint
// interval.
func (d *decoder) decodeCheckpoint(n *yamlNode, field string, s *pb.JobSpec) {
	if n.kind != kindMapping {
		d.quantityReader(&s.CheckpointEveryMs, ParseDuration)(n, field)
		return
	}
	c := &pb.CheckpointSpec{}
	var ranks, restore string
	d.decodeMapping(n, field+".", []fieldRule{
		{"path", d.stringReader(&c.Path)},
		{"model", d.stringOrListReader(&c.Model)},
		{"every", d.quantityReader(&s.CheckpointEveryMs, ParseDuration)},
		{"memory", d.quantityReader(&c.MemoryEveryMs, ParseDuration)},
		{"keep", func(n *yamlNode, field string) {
			d.intReader(&c.Keep)(n, field)
			if n.kind == kindNumber && c.Keep == 0 {
				d.addErrorf(field, n.line, "the number of checkpoints to keep must be at least 1").Hint("set keep to 1 or more, or omit checkpoint")
			}
		}},
		{"copies", d.intReader(&c.Copies)},
		{"ranks", d.enumReader(&ranks, "first", "each")},
		{"restore", d.enumReader(&restore, "all", "own")},
		{"restart", d.quantityReader(&s.RestartMs, ParseDuration)},
		{"each", func(n *yamlNode, field string) { d.decodeEachCheckpoint(n, field, s) }},
	})
	c.Ranks = map[string]pb.CheckpointRanks{"first": pb.CheckpointRanks_CHECKPOINT_RANKS_FIRST,
		"each": pb.CheckpointRanks_CHECKPOINT_RANKS_EACH}[ranks]
	c.Restore = map[string]pb.CheckpointRestore{"all": pb.CheckpointRestore_CHECKPOINT_RESTORE_ALL,
		"own": pb.CheckpointRestore_CHECKPOINT_RESTORE_OWN}[restore]
	// A mapping with only every or restart gives hints to the scheduler. An empty one selects the defaults.
	if len(n.fields) == 0 || restore != "" || c.Path != "" || len(c.Model) > 0 || c.Keep != 0 || c.Copies != 0 || c.MemoryEveryMs != 0 || ranks != "" || s.EachCheckpoint != nil {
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
		return nil, invalidf("invalid checkpoint step %s", quoteInput(step)).Hint("use a step such as %s@1200, or %s for the latest checkpoint; to list the checkpoints, run: llmos checkpoints %s", job, job, job)
	}
	r.Step = n
	return r, nil
}

func (d *decoder) decodeResume(n *yamlNode, field string, s *pb.JobSpec) {
	if n.kind != kindString {
		d.addTypeError(n, field, "a string of the form JOB or JOB@STEP").Hint("use a value such as train-1@1200, or train-1 for the latest checkpoint")
		return
	}
	if err := SetResume(s, n.text); err != nil {
		d.addParseError(n, field, err)
	}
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
			vl.addErrorf("checkpoint.ranks", "unknown value %d", k.Ranks).Hint("use first or each")
		}
		if k.Restore < 0 || k.Restore > pb.CheckpointRestore_CHECKPOINT_RESTORE_OWN {
			vl.addErrorf("checkpoint.restore", "unknown value %d", k.Restore).Hint("use all or own")
		} else if k.Restore != 0 && k.Path == "" {
			vl.addErrorf("checkpoint.restore", "restore applies only to a job that sets checkpoint.path").Hint("set path to the directory in which the script saves, or omit restore")
		}
		vl.checkModelPatterns(k)
		vl.checkOptionalDuration("checkpoint.memory", k.MemoryEveryMs)
		vl.checkCheckpointPath(s, k.Path)
		vl.checkCheckpointVariables(s)
	}
	vl.checkStore("store", s.Store)
	if r := resumeReference(s); r != nil {
		switch {
		case s.Resume != nil && s.StoreResume != nil:
			vl.addErrorf("resume", "a job cannot resume both from another job and from a store").Hint("set only one of resume and store_resume")
		case !isValidJobRef(r.Job):
			vl.addErrorf("resume", "invalid job name or ID %s", quoteInput(r.Job)).Hint("use a value such as train or train-1@1200")
		case r.Step < 0:
			vl.addErrorf("resume", "invalid checkpoint step %d: must not be negative", r.Step).Hint("omit the step to resume from the latest checkpoint")
		case s.Cron != nil:
			vl.addErrorf("resume", "resume is not supported for cron jobs").Hint("omit resume, or submit a single job")
		case s.Array != nil && (s.StoreResume != nil || r.Step != 0):
			vl.addErrorf("resume", "a job array cannot resume from a step or from a store").Hint("name another job array, or submit a single job")
		}
	}
}

func (vl *validator) checkModelPatterns(k *pb.CheckpointSpec) {
	const field = "checkpoint.model"
	if len(k.Model) > 0 && k.Path == "" {
		vl.addErrorf(field, "model applies only to a job that sets checkpoint.path").Hint("set path to the directory in which the script saves")
	}
	if len(k.Model) > maxModelPatterns {
		vl.addErrorf(field, "there are %d patterns; the limit is %d", len(k.Model), maxModelPatterns).Hint("use * for the step, as in step-*/actor")
		return
	}
	for _, pattern := range k.Model {
		vl.checkString(field, pattern, limits.TextBytes)
		_, err := path.Match(pattern, "")
		if err != nil || pattern == "" || path.IsAbs(pattern) || !isLocalPath(pattern) || strings.Contains(pattern, "$") {
			vl.addErrorf(field, "invalid model path %s", quoteInput(pattern)).Hint("use a path relative to checkpoint.path, with * for the step, as in step-*/actor")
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
	if !path.IsAbs(p) && !isLocalPath(p) {
		vl.addErrorf(field, "checkpoint path %s is outside the working directory", quoteInput(p)).Hint("use a subdirectory of the working directory, such as ckpt")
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
		within := fmt.Sprintf("the working directory %s", r.GetWorkdir())
		if r.GetWorkdir() == "" {
			within = "the task's private working directory"
		} else if rel, err := filepath.Rel(r.Workdir, p); err == nil && isLocalPath(filepath.ToSlash(rel)) {
			continue
		}
		if path.IsAbs(p) {
			vl.addErrorf(field, "checkpoint path %s of role %s is outside %s", quoteInput(p), r.GetName(), within).Hint("use a path relative to the working directory, such as ckpt")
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
		return invalidf("checkpoint path %s is a system directory of image %s", fault.Quoted(at), fault.Quoted(r.Image)).Hint("use a directory that contains only checkpoints, such as /workspace/ckpt")
	}
	if r.Workdir != "" && at == path.Clean(r.Workdir) {
		return invalidf("checkpoint path %s is the working directory of role %s and would hide the files there", fault.Quoted(at), r.Name).Hint("use a subdirectory of the working directory, such as ckpt")
	}
	for _, m := range r.Mounts {
		if target := mountTarget(m); below(target) {
			return invalidf("checkpoint path %s is inside the mount %s, whose files already persist on the node", fault.Quoted(at), fault.Quoted(formatMount(m))).
				Hint("use a directory outside the mount, or omit checkpoint and load the files from the mount yourself")
		}
	}
	return nil
}

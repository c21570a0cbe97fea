package jobspec

import (
	"cmp"
	"fmt"
	"path"
	"strings"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/subjobs"
)

// This file handles the field checkpoint.each, which defines a job that runs for each checkpoint.

// defaultEvaluationName is the name of a job that is defined in place and has no name.
const defaultEvaluationName = "eval"

func (d *decoder) decodeEachCheckpoint(n *yamlNode, field string, s *pb.JobSpec) {
	switch n.kind {
	case kindMapping:
		if d.isEvaluation {
			s.EachCheckpoint = &pb.JobSpec{} // validation rejects a nested job, whatever its fields are
			return
		}
		inner := &decoder{path: d.path, lines: map[string]int{}, sourceLines: d.sourceLines, isEvaluation: true}
		each := inner.decodeJob(n)
		s.EachCheckpoint, each.Name, each.GenerateName = each, cmp.Or(each.Name, defaultEvaluationName), ""
		d.evaluationInheritsPriority = inner.lines["priority"] == 0
		d.mergeInner(field, inner)
	case kindString:
		d.readEachCheckpoint(n, field, s)
	default:
		d.addTypeError(n, field, "the path of a job file, such as evaluate.yaml")
	}
}

// readEachCheckpoint reads the job from the file that n names. That file cannot name further files.
func (d *decoder) readEachCheckpoint(n *yamlNode, field string, s *pb.JobSpec) {
	if d.readFile == nil {
		d.addErrorf(field, n.line, "only the llmos command can read another job file").Hint("submit the job with llmos run, or write the job's fields here")
		return
	}
	inner := &decoder{path: n.text, lines: map[string]int{}}
	if !path.IsAbs(n.text) {
		inner.path = resolveLocalDir(d.path, n.text)
	}
	text, err := d.readFile(inner.path)
	if err != nil {
		d.addErrorf(field, n.line, "%s: %s", n.text, fault.From(err).Fault.Message).Hint("the path is relative to this job file")
		return
	}
	each, err := inner.parseJobFile(text)
	if err != nil {
		if len(inner.errs) == 0 {
			inner.errs = ErrorList{fault.From(err)}
		}
		for _, e := range inner.errs {
			at := strings.TrimSuffix(fmt.Sprintf("%s:%d: %s", n.text, e.Fault.Line, e.Fault.Field), ": ")
			d.addErrorf(field, n.line, "%s: %s", at, e.Fault.Message).Fault.Hint = e.Fault.Hint
		}
		return
	}
	s.EachCheckpoint, each.Name, each.GenerateName = each, each.Name+each.GenerateName, ""
	d.evaluationInheritsPriority = inner.lines["priority"] == 0
	clear(inner.lines) // the lines are in another file
	d.mergeInner(field, inner)
}

func (vl *validator) checkEachCheckpoint(s *pb.JobSpec) {
	const field = subjobs.EachCheckpointField
	each := s.EachCheckpoint
	if each == nil {
		return
	}
	if s.Checkpoint == nil {
		vl.addErrorf(field, "the job stores no checkpoints").Hint("set checkpoint.path")
	}
	before := len(vl.errs)
	for _, f := range []struct {
		name  string
		isSet bool
	}{
		{"array", each.Array != nil}, {"cron", each.Cron != nil}, {"service", each.Service != nil || each.Kind == pb.JobKind_JOB_KIND_SERVICE}, {"services", len(each.Services) > 0},
		{"after", len(each.After) > 0}, {"deadline", each.DeadlineMs != 0}, {"resume", resumeReference(each) != nil}, {"checkpoint", each.Checkpoint != nil || each.EachCheckpoint != nil},
	} {
		if f.isSet {
			vl.addErrorf(field, "the job for each checkpoint cannot have the field %s", f.name).Hint("remove the field; the job finds the checkpoint in $LLMOS_RESUME")
		}
	}
	if each.Queue != "" && each.Queue != s.Queue {
		vl.addErrorf(field, "the job for each checkpoint cannot use another queue than this job").Hint("remove its field queue")
	}
	if len(vl.errs) > before {
		return
	}
	inner := &validator{}
	inner.checkJob(each)
	vl.addInnerErrors(field, inner)
}

// addInnerErrors adds the errors of the spec in the field at.
func (vl *validator) addInnerErrors(at string, inner *validator) {
	for _, e := range inner.errs {
		vl.errs = append(vl.errs, e.At(strings.TrimSuffix(at+"."+e.Fault.Field, "."), 0))
	}
}

package jobspec

import (
	"net/url"
	"path"
	"strconv"
	"strings"

	"llmos/proto/fault"
	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
)

// storeResumePrefix starts a value of resume that names a checkpoint in the job's store.
const storeResumePrefix = "store:"

// SetResume sets the checkpoint from which a job starts: JOB, JOB@STEP, or either of them after
// "store:".
func SetResume(s *pb.JobSpec, text string) error {
	ref, inStore := strings.CutPrefix(text, storeResumePrefix)
	r, err := ParseResume(ref)
	if s.Resume, s.StoreResume = r, nil; err == nil && inStore {
		s.Resume, s.StoreResume = nil, &pb.StoreResumeSpec{Job: r.Job, Step: r.Step}
	}
	return err
}

// resumeReference returns the job and the step that a job resumes from, in either form, or nil.
func resumeReference(s *pb.JobSpec) *pb.ResumeSpec {
	if r := s.StoreResume; r != nil {
		return &pb.ResumeSpec{Job: r.Job, Step: r.Step}
	}
	return s.Resume
}

// formatResume is the inverse of SetResume.
func formatResume(s *pb.JobSpec) string {
	r := resumeReference(s)
	text := r.GetJob()
	if r.GetStep() > 0 {
		text += "@" + strconv.FormatInt(r.Step, 10)
	}
	if s.StoreResume != nil {
		return storeResumePrefix + text
	}
	return text
}

// CheckStoreLocation returns an error unless location is empty, an absolute path or an s3:// URL.
func CheckStoreLocation(location string) *fault.Error {
	const hint = "use s3://BUCKET/PREFIX, s3://BUCKET/PREFIX?endpoint=URL or the absolute path of a directory that all nodes share"
	if len(location) > limits.TextBytes || strings.ContainsFunc(location, func(r rune) bool { return r < ' ' || r == 0x7f }) {
		return invalidf("invalid store: must be a single line of at most %d bytes", limits.TextBytes).Hint(hint)
	}
	if location == "" || path.IsAbs(location) {
		return nil
	}
	u, err := url.Parse(location)
	if err == nil && u.User != nil {
		return invalidf("a store must not contain credentials").Hint("give the credentials to the agents, for example in AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY")
	}
	if err != nil || u.Scheme != "s3" || u.Host == "" {
		return invalidf("invalid store %s", quoteInput(location)).Hint(hint)
	}
	for option := range strings.SplitSeq(u.RawQuery, "&") {
		if name, _, _ := strings.Cut(option, "="); name != "" && name != "endpoint" && name != "region" {
			return invalidf("the store has the unknown option %s", quoteInput(name)).Hint("the options are endpoint and region")
		}
	}
	return nil
}

func (vl *validator) checkStore(field, location string) {
	if e := CheckStoreLocation(location); e != nil {
		vl.errs = append(vl.errs, e.At(field, 0))
	}
}

package auth

import (
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"llmos/fsm/access"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/lazyregexp"
)

// This file removes the IDs of other teams' jobs from responses. The scheduler and the state
// machine name other jobs in pending reasons, preemption causes and events, without knowing who
// will read the text.

// hiddenJobText replaces the ID of a job that the caller may not see.
const hiddenJobText = "(hidden job)"

// jobIDPattern matches a job ID, and captures the ID of its top-level job. The match includes the
// suffixes of a child job and of a task.
var jobIDPattern = lazyregexp.New(`\b([a-z][a-z0-9-]*-[0-9]+)(_[0-9]+)*(\.e[0-9]+\.r[0-9]+)?\b`)

// fieldsThatNameJobs lists the fields, in any message, whose text can contain the IDs of other jobs.
// Other fields are left alone, because a name that a user chose may look like a job ID.
var fieldsThatNameJobs = map[protoreflect.Name]bool{
	"reason": true, "remedy": true, "details": true, "waiting_reason": true, "would_start": true, "message": true, "cause": true,
	"effects": true, "evicts": true, "evicted_for": true, "next": true, "job_id": true, "task_id": true,
	"blocked_by": true, "job": true, "source": true, "array": true, "yielded_to": true,
}

// JobHider replaces the IDs of the jobs that one caller may not see.
type JobHider struct {
	principal *Principal
	findJob   func(id string) *pb.Job
	hidden    map[string]bool
}

// HasHiddenJobs reports whether the caller may see the jobs of some queues but not of all. It is
// false for a gateway, which has no viewer role but needs the IDs of all services.
func (p *Principal) HasHiddenJobs() bool {
	return p != nil && !p.IsAllowed(access.ViewJobs, access.RootQueue, "") && !p.IsAllowed(access.RouteRequests, access.RootQueue, "")
}

// NewJobHider returns the JobHider for a caller. findJob returns the live or archived job with an
// ID, or nil. A nil JobHider changes nothing.
func NewJobHider(p *Principal, findJob func(id string) *pb.Job) *JobHider {
	return &JobHider{principal: p, findJob: findJob}
}

// HideInMessage returns m without the IDs of hidden jobs. m is not modified, because it may share
// records with the state.
func (h *JobHider) HideInMessage(m any) any {
	msg, ok := m.(proto.Message)
	if h == nil || !ok || !h.walk(msg.ProtoReflect(), false) {
		return m
	}
	msg = proto.Clone(msg)
	h.walk(msg.ProtoReflect(), true)
	return msg
}

// HideInError removes the IDs of hidden jobs from a conflict error. Other errors quote only the
// request, and a replacement there would reveal that the requested job exists.
func (h *JobHider) HideInError(err error) error {
	if h == nil || err == nil || fault.Kind(err) != pb.ErrorKind_ERROR_KIND_CONFLICT {
		return err
	}
	f := proto.CloneOf(fault.From(err).Fault)
	f.Message, f.Hint = h.HideInText(f.Message), h.HideInText(f.Hint)
	return fault.Of(f)
}

// walk reports whether m names a hidden job. If rewrite is true, walk also replaces the IDs.
func (h *JobHider) walk(m protoreflect.Message, rewrite bool) (found bool) {
	visit := func(fd protoreflect.FieldDescriptor, v protoreflect.Value, set func(protoreflect.Value)) {
		if fd.Message() != nil {
			found = h.walk(v.Message(), rewrite) || found
		} else if text := h.HideInText(v.String()); text != v.String() {
			if found = true; rewrite {
				set(protoreflect.ValueOfString(text))
			}
		}
	}
	m.Range(func(fd protoreflect.FieldDescriptor, v protoreflect.Value) bool {
		switch {
		case !mayNameOtherJobs(m, fd):
		case fd.IsList():
			for i, list := 0, v.List(); i < list.Len(); i++ {
				visit(fd, list.Get(i), func(next protoreflect.Value) { list.Set(i, next) })
			}
		default:
			visit(fd, v, func(next protoreflect.Value) { m.Set(fd, next) })
		}
		return rewrite || !found
	})
	return found
}

// mayNameOtherJobs reports whether a field of m can contain the ID of a job that the caller did not
// name in the request.
func mayNameOtherJobs(m protoreflect.Message, fd protoreflect.FieldDescriptor) bool {
	switch m := m.Interface().(type) {
	case *pb.JobSpec:
		return fd.Name() == "after" || fd.Name() == "resume"
	case *pb.Fault:
		if m.Kind != pb.ErrorKind_ERROR_KIND_CONFLICT { // see HideInError
			return false
		}
	}
	return !fd.IsMap() && (fd.Message() != nil || fd.Kind() == protoreflect.StringKind && fieldsThatNameJobs[fd.Name()])
}

// HideInText returns text without the IDs of hidden jobs.
func (h *JobHider) HideInText(text string) string {
	if h == nil {
		return text
	}
	return jobIDPattern().ReplaceAllStringFunc(text, func(id string) string {
		if h.isHidden(jobIDPattern().FindStringSubmatch(id)[1]) {
			return hiddenJobText
		}
		return id
	})
}

func (h *JobHider) isHidden(id string) bool {
	hidden, known := h.hidden[id]
	if !known {
		job := h.findJob(id)
		hidden = job != nil && !h.principal.isAllowedOnJob(access.ViewJobs, job)
		if h.hidden == nil {
			h.hidden = map[string]bool{}
		}
		h.hidden[id] = hidden
	}
	return hidden
}

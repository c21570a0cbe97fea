package auth

import (
	"cmp"
	"context"
	"fmt"
	"iter"
	"slices"
	"strings"
	"sync"

	"llmos/fsm/access"
	"llmos/fsm/state"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

// This file applies access.OwnJob to the job names in a request. Unlike the state machine, it
// also considers archived jobs.

// PreferOwnJob returns the ID of the caller's own job if ref is a name that would otherwise select
// another user's job. In all other cases it returns ref. If another user's job remains selected,
// the caller gets a notice. Only the jobs that pass filter are considered.
func PreferOwnJob(ctx context.Context, st *state.State, ref string, filter func(*pb.Job) bool) (string, error) {
	name, _, _ := strings.Cut(ref, "_")
	_, isNumber := state.ParseJobNumber(name)
	if isNumber || st.Job(ref) != nil {
		return ref, nil
	}
	search := jobSearch{caller: FromContext(ctx), st: st, filter: filter}
	newest := search.newest(name)
	own := access.OwnJob(ref, newest, search.caller.UserID(), search.jobsNamed)
	if search.err != nil {
		return "", search.err
	}
	addOwnerNotice(ctx, ref, cmp.Or(own, newest))
	return cmp.Or(access.OwnJobID(ref, own), ref), nil
}

// CheckJobReference checks a job name in a field of a job that the caller submits to queue. The
// name is ambiguous if the state machine would select another user's job although the caller has a
// job with that name. That happens if the caller's job is archived.
// If the caller has no such job, the caller gets a notice.
func CheckJobReference(ctx context.Context, st *state.State, ref, queue string) error {
	selected := FindReferencedJob(ctx, st, ref, queue)
	search := jobSearch{caller: FromContext(ctx), st: st, filter: JobVisibilityFilter(ctx)}
	own := access.OwnJobID(ref, access.OwnJob(ref, selected, search.caller.UserID(), search.jobsNamed))
	if search.err != nil {
		return search.err
	}
	if own == "" {
		addOwnerNotice(ctx, ref, selected)
		return nil
	}
	hint := "specify the job by its ID"
	if st.Job(own) == nil {
		hint = fmt.Sprintf("%s is archived, so run that job again, or specify %s", own, selected.Id)
	}
	return fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "the name %s is ambiguous: it could mean your job %s or %s",
		ref, own, describeJobWithOwner(ctx, selected)).Hint("%s", hint)
}

// OwnStoredJobID returns the ID of the caller's newest job that has the name ref and a checkpoint
// in the store of found, if another user's job saved found. Otherwise it returns "". A store
// records no owners, so the checkpoint of another cluster's job stays selected.
func OwnStoredJobID(ctx context.Context, st *state.State, ref string, found *pb.StoredVersion) (string, error) {
	canSee := JobVisibilityFilter(ctx)
	hasStored := func(job *pb.Job) bool {
		stored := job.Store.GetNewest()
		return stored.GetJobId() == job.Id && stored.Location == found.Location && canSee(job)
	}
	search := jobSearch{caller: FromContext(ctx), st: st, filter: hasStored}
	saver := search.newest(found.JobId)
	if saver == nil || saver.Store.Newest.OriginMs != found.OriginMs {
		return "", search.err
	}
	own := access.OwnJob(ref, saver, search.caller.UserID(), search.jobsNamed)
	addOwnerNotice(ctx, ref, cmp.Or(own, saver))
	return access.OwnJobID(ref, own), search.err
}

// jobSearch finds live and archived jobs by name.
type jobSearch struct {
	caller *Principal
	st     *state.State
	filter func(*pb.Job) bool
	err    error // set if the archive cannot be read
}

// jobsNamed iterates over the live jobs and then the archived jobs with a name, newest first.
func (s *jobSearch) jobsNamed(name string) iter.Seq[*pb.Job] {
	return func(yield func(*pb.Job) bool) {
		isLast := func(job *pb.Job) bool { return s.filter(job) && !yield(job) }
		for job := range s.st.JobsMatching(name) {
			if isLast(job) {
				return
			}
		}
		if s.caller == nil || s.caller.authorizer.Archive == nil {
			return
		}
		if _, err := s.caller.authorizer.Archive().FindJobFunc(name, isLast); err != nil {
			s.err = fault.New(pb.ErrorKind_ERROR_KIND_INTERNAL, "cannot read the job archive: %w", err)
		}
	}
}

func (s *jobSearch) newest(name string) *pb.Job {
	for job := range s.jobsNamed(name) {
		return job
	}
	return nil
}

// maxNotices limits the notices of one call, which must fit in the call's trailer.
const maxNotices = 16

// Notices collects the messages for the user that accompany the result of one call.
type Notices struct {
	mu    sync.Mutex
	texts []string
}

type noticesKey struct{}

// WithNotices returns a context in which job lookups add their notices to the returned value.
func WithNotices(ctx context.Context) (context.Context, *Notices) {
	n := &Notices{}
	return context.WithValue(ctx, noticesKey{}, n), n
}

// Texts returns the collected notices.
func (n *Notices) Texts() []string {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.texts
}

// addOwnerNotice adds a notice if ref is a name that selected a job that another user owns or wrote.
func addOwnerNotice(ctx context.Context, ref string, job *pb.Job) {
	n, ok := ctx.Value(noticesKey{}).(*Notices)
	if !ok || !access.NamesJobOfOtherUser(ref, job, FromContext(ctx).UserID()) {
		return
	}
	if !JobVisibilityFilter(ctx)(job) {
		return
	}
	text := fmt.Sprintf("the name %s refers to %s", state.JobName(job.Spec), describeJobWithOwner(ctx, job))
	n.mu.Lock()
	defer n.mu.Unlock()
	if len(n.texts) < maxNotices && !slices.Contains(n.texts, text) {
		n.texts = append(n.texts, text)
	}
}

func describeJobWithOwner(ctx context.Context, job *pb.Job) string {
	if job.User == FromContext(ctx).UserID() {
		return fmt.Sprintf("job %s, which another user wrote", job.Id)
	}
	owner := cmp.Or(FromContext(ctx).AccessTable().UserName(job.User), job.User)
	return fmt.Sprintf("job %s of user %s", job.Id, owner)
}

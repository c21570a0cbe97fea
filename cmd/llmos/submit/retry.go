package submit

import (
	"bytes"
	"cmp"
	"context"
	"math"
	"os"
	"slices"
	"strings"
	"time"

	"llmos/cmd/llmos/project"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/subjobs"
)

// This file rejects a retry after an edit in a shared directory. The servers cannot compare those files, because
// the first job can have changed them.

// firstTry describes the submission that a request repeats.
type firstTry struct {
	*pb.RequestRecord
	start time.Time
	end   time.Time // zero while the job is unfinished
}

func (f firstTry) hasDigest(digest []byte) bool { return bytes.Contains(f.SpecSha256, digest) }

func (f firstTry) endedBefore(c project.Change) bool { return !f.end.IsZero() && c.Time.After(f.end) }

func (f firstTry) conflict(files string) error {
	return fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "%s has changed since this request ID submitted %s", files, f.JobId).
		Hint("to run the edited files, use a new --request-id")
}

// CheckRetry returns an error if requestID has already submitted spec, and the user has since edited the job's
// shared directory. digests is the job's entry in RequestDigests.
func (p *Preparer) CheckRetry(ctx context.Context, requestID string, spec *pb.JobSpec, digests [][]byte) error {
	roles := slices.DeleteFunc(slices.Clone(subjobs.Roles(spec)), func(role *pb.RoleSpec) bool { return p.sharedDir(role) == "" })
	if len(roles) == 0 || len(digests) == 0 {
		return nil
	}
	first, err := p.findFirstTry(ctx, requestID)
	if first == nil || !first.hasDigest(digests[0]) { // the servers compare a request that differs in other ways
		return err
	}
	hasContentDigest := len(digests) > 1
	isEdit := func(c project.Change) bool { return c.IsProgram() || c.IsSettings() && first.endedBefore(c) }
	if hasContentDigest {
		if first.hasDigest(digests[1]) {
			return nil
		}
		if older, err := p.digestContent(ctx, spec, first.start); err == nil && first.hasDigest(older) {
			return nil // the submitted files are unchanged, and all other files are new
		}
		isEdit = func(c project.Change) bool { return c.IsProgram() || c.IsSettings() || first.endedBefore(c) }
	}
	isExplained := !hasContentDigest
	for _, role := range roles {
		dir := p.sharedDir(role)
		changes := project.ChangesSince(dir, p.filesToCompare(ctx, dir, role), first.start)
		if i := slices.IndexFunc(changes, isEdit); i >= 0 {
			return first.conflict(changes[i].Path)
		}
		isExplained = isExplained || len(changes) > 0
	}
	if !isExplained {
		return first.conflict("the directory " + p.sharedDir(roles[0]))
	}
	return nil
}

// findFirstTry returns nil if the request ID is unused.
func (p *Preparer) findFirstTry(ctx context.Context, requestID string) (*firstTry, error) {
	ctx, cancel := context.WithTimeout(ctx, p.Timeout)
	defer cancel()
	view, err := p.Cluster.GetJob(ctx, &pb.GetJobRequest{RequestId: requestID})
	if kind := fault.Kind(err); err != nil && kind != pb.ErrorKind_ERROR_KIND_NOT_FOUND && kind != pb.ErrorKind_ERROR_KIND_INVALID {
		return nil, p.Cluster.Diagnose(err)
	}
	if view.GetRequest() == nil {
		return nil, nil
	}
	first := &firstTry{RequestRecord: view.Request, start: time.UnixMilli(view.Request.TimeMs)}
	if view.Job == nil || view.Job.FinishedMs != 0 {
		first.end = time.UnixMilli(cmp.Or(view.Job.GetFinishedMs(), view.Request.TimeMs))
	}
	return first, nil
}

// filesToCompare returns the files that an upload of dir would have. If dir is too large to list, it returns the
// top-level files and the words of the role's command.
func (p *Preparer) filesToCompare(ctx context.Context, dir string, role *pb.RoleSpec) []string {
	ctx, cancel := context.WithTimeout(ctx, p.Timeout)
	defer cancel()
	if snapshot, err := listSharedDir(ctx, dir, math.MaxInt64); err == nil {
		return snapshot.Paths()
	}
	names := strings.Fields(strings.Join(role.Command, " "))
	entries, _ := os.ReadDir(dir) // the directory may exist only on the nodes
	for _, e := range entries {
		names = append(names, e.Name())
	}
	return names
}

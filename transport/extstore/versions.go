package extstore

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/lazyregexp"
)

const (
	maxVersionBytes = 8 << 20 // limit on the JSON object of a version
	// maxFailedReads limits the requests for versions that may fail in one listing. More failures mean
	// that the store itself is failing.
	maxFailedReads = 8
)

// versionPattern matches the last segment of a version's object name.
var versionPattern = lazyregexp.New(`^\d{8}T\d{6}\.\d{3}Z\+[^+/]+\+-?\d+\.json$`)

// Commit adds v to the store. All parts of v must have been uploaded. If keep is positive, Commit then
// deletes all but the keep newest steps of the same run.
func (s *Store) Commit(ctx context.Context, v *pb.StoredVersion, keep int) error {
	content, err := s.list(ctx, runDir(v))
	if err != nil {
		return err
	}
	modified := map[string]time.Time{}
	for _, o := range content {
		modified[o.Name] = o.Modified
	}
	var uploadedAt time.Time
	for _, p := range v.Parts {
		at, ok := modified[fmt.Sprintf("%x/%s", p.ManifestSha256, manifestObject)]
		if !ok {
			return fmt.Errorf("the store lacks the uploaded part of rank %d; a directory must be on a file system that all nodes share", p.Rank)
		}
		uploadedAt = at
	}
	shared, err := s.sharedObjectsOf(ctx, v, v.Parts)
	if err != nil {
		return err
	}
	if err := s.checkShared(ctx, v, shared); err != nil {
		return err
	}
	record := proto.CloneOf(v)
	record.Location = ""
	text, err := protojson.MarshalOptions{Multiline: true, UseProtoNames: true}.Marshal(record)
	if err != nil {
		return err
	}
	if err := s.put(ctx, versionObject(v), text); err != nil {
		return err
	}
	// The upload's claims may have expired, so only the JSON object is certain to protect the objects.
	if err := s.checkShared(ctx, v, shared); err != nil {
		return err
	}
	if len(shared) > 0 {
		s.releaseUploadClaims(ctx, v)
	}
	if keep <= 0 {
		return nil
	}
	parts, err := s.deleteOldVersions(ctx, v, keep)
	if err == nil {
		err = s.pruneContent(ctx, v, parts, content, uploadedAt.Add(-abandonedAfter))
	}
	if err != nil {
		return fmt.Errorf("step %d is stored, but older steps cannot be deleted: %w", v.Number, err)
	}
	return nil
}

// versionNames returns the JSON objects of the versions with the same queue and name as like, newest
// first.
func (s *Store) versionNames(ctx context.Context, like *pb.StoredVersion) (names []string, err error) {
	objects, err := s.list(ctx, versionsDir(like))
	for _, o := range slices.Backward(objects) {
		if versionPattern().MatchString(o.Name) {
			names = append(names, versionsDir(like)+o.Name)
		}
	}
	return names, err
}

// runVersionNames returns the JSON objects of the versions of like's run, newest first.
func (s *Store) runVersionNames(ctx context.Context, like *pb.StoredVersion) ([]string, error) {
	names, err := s.versionNames(ctx, like)
	return slices.DeleteFunc(names, func(name string) bool { return !strings.Contains(name, "+"+runName(like)+"+") }), err
}

func (s *Store) readVersion(ctx context.Context, name string) (*pb.StoredVersion, error) {
	text, err := s.get(ctx, name, maxVersionBytes)
	if err != nil {
		return nil, readError(name, err)
	}
	v := &pb.StoredVersion{}
	if err := (protojson.UnmarshalOptions{DiscardUnknown: true}).Unmarshal(text, v); err != nil {
		return nil, damagedError(name, err)
	}
	if len(v.Parts) == 0 || versionObject(v) != name { // the fields determine which objects are read
		return nil, damagedError(name, errors.New("the content does not match the name"))
	}
	v.Location = s.location
	return v, nil
}

// Query selects versions in a store.
type Query struct {
	Queue    string
	Job      string // name or ID of a job; empty selects Artifact
	Artifact string
	Number   int64 // step or version number; 0 selects all
}

// Listing is the result of List.
type Listing struct {
	Versions   []*pb.StoredVersion // newest first; never empty
	Unreadable []error             // one error for each version that was skipped, newest first

	newestSkipped bool
}

// List returns up to limit readable versions that match q. It returns an error if there is none.
func (s *Store) List(ctx context.Context, q Query, limit int) (*Listing, error) {
	names, err := s.matchingNames(ctx, q)
	if err != nil {
		return nil, err
	}
	l := &Listing{}
	failedReads := 0
	for _, name := range names {
		v, err := s.readVersion(ctx, name)
		if err == nil {
			l.Versions = append(l.Versions, v)
			if len(l.Versions) >= limit {
				break
			}
			continue
		}
		if fault.Kind(err) != pb.ErrorKind_ERROR_KIND_NOT_FOUND {
			failedReads++
		}
		if failedReads > maxFailedReads || ctx.Err() != nil {
			return nil, err
		}
		l.Unreadable = append(l.Unreadable, err)
		l.newestSkipped = l.newestSkipped || len(l.Versions) == 0
	}
	if len(l.Versions) == 0 {
		return nil, l.Unreadable[0]
	}
	return l, nil
}

// Find is like List, but the first result is always the newest version that matches q. If that version
// is unreadable, the error names the newest readable version. Only the user can accept the loss of the
// newer version.
func (s *Store) Find(ctx context.Context, q Query, limit int) ([]*pb.StoredVersion, error) {
	l, err := s.List(ctx, q, limit)
	if err != nil {
		return nil, err
	}
	if !l.newestSkipped {
		return l.Versions, nil
	}
	v := l.Versions[0]
	reference := fmt.Sprintf("%s@%d", v.JobId+v.Artifact, v.Number)
	cause := fault.From(l.Unreadable[0]).Fault
	return nil, fault.New(cause.Kind, "%s; the newest readable version is %s", cause.Message, reference).Hint("to use that version, specify %s", reference)
}

// matchingNames returns the JSON objects of the versions that match q, newest first. It returns an error
// if there is none.
func (s *Store) matchingNames(ctx context.Context, q Query) ([]string, error) {
	names, err := s.versionNames(ctx, &pb.StoredVersion{Queue: q.Queue, JobName: q.Job, Artifact: q.Artifact})
	if dash := strings.LastIndexByte(q.Job, '-'); err == nil && len(names) == 0 && dash > 0 { // a job ID is NAME-NUMBER
		names, err = s.versionNames(ctx, &pb.StoredVersion{Queue: q.Queue, JobName: q.Job[:dash]})
		names = slices.DeleteFunc(names, func(name string) bool { return !strings.Contains(name, "Z-"+escapeSegment(q.Job)+"+") })
	}
	if err != nil {
		return nil, readError("", err)
	}
	if q.Number != 0 {
		names = slices.DeleteFunc(names, func(name string) bool { return !strings.HasSuffix(name, fmt.Sprintf("+%d.json", q.Number)) })
	}
	if len(names) == 0 {
		return nil, q.notFoundError(s.location)
	}
	return names, nil
}

func (q Query) notFoundError(location string) error {
	what := "checkpoint of job " + q.Job
	if q.Job == "" {
		what = "version of artifact " + q.Artifact
	}
	if q.Number != 0 {
		what += fmt.Sprintf(" with the number %d", q.Number)
	}
	return fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "the store %s has no %s in queue %s", location, what, q.Queue).Hint("check the store, the name and the queue")
}

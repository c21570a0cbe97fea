package extstore

import (
	"context"
	"errors"
	"fmt"
	"path"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/transport/objstore"
)

const (
	maxVersionBytes = 8 << 20 // limit on the JSON object of a version
	// abandonedAfter is how much older than the newest version an unfinished upload must be before it is
	// deleted. A younger upload may be the work of a new leader.
	abandonedAfter  = time.Hour
	parallelDeletes = 16
)

// Commit adds v to the store. All parts of v must have been uploaded. If keep is positive, Commit then
// deletes all but the keep newest versions of the same run.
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
	record := proto.CloneOf(v)
	record.Location = ""
	text, err := protojson.MarshalOptions{Multiline: true, UseProtoNames: true}.Marshal(record)
	if err != nil {
		return err
	}
	if err := s.put(ctx, versionObject(v), text); err != nil || keep <= 0 {
		return err
	}
	if err := s.prune(ctx, v, keep, content, uploadedAt.Add(-abandonedAfter)); err != nil {
		return fmt.Errorf("step %d is stored, but older steps cannot be deleted: %w", v.Number, err)
	}
	return nil
}

// prune deletes the old versions of newest's run, the content that only those versions use, and the
// content of uploads that were abandoned before the given time.
func (s *Store) prune(ctx context.Context, newest *pb.StoredVersion, keep int, content []objstore.ObjectInfo, abandonedBefore time.Time) error {
	names, err := s.versionNames(ctx, newest)
	if err != nil {
		return err
	}
	kept, dropped := map[string]bool{}, map[string]bool{} // by hexadecimal digest
	for i, name := range slices.DeleteFunc(names, func(name string) bool { return !strings.Contains(name, "+"+runName(newest)+"+") }) {
		v, err := s.readVersion(ctx, name)
		if err != nil {
			return err
		}
		digests := kept
		if i >= keep && name != versionObject(newest) {
			if digests, err = dropped, s.delete(ctx, name); err != nil {
				return err
			}
		}
		for _, p := range v.Parts {
			digests[fmt.Sprintf("%x", p.ManifestSha256)] = true
		}
	}
	deletes, ctx := errgroup.WithContext(ctx)
	deletes.SetLimit(parallelDeletes)
	for _, o := range content {
		if digest := path.Dir(o.Name); !kept[digest] && (dropped[digest] || o.Modified.Before(abandonedBefore)) {
			deletes.Go(func() error { return s.delete(ctx, runDir(newest)+o.Name) })
		}
	}
	return deletes.Wait()
}

// versionNames returns the JSON objects of the versions with the same queue and name as like, newest
// first.
func (s *Store) versionNames(ctx context.Context, like *pb.StoredVersion) (names []string, err error) {
	objects, err := s.list(ctx, versionsDir(like))
	for _, o := range slices.Backward(objects) {
		if strings.HasSuffix(o.Name, ".json") {
			names = append(names, versionsDir(like)+o.Name)
		}
	}
	return names, err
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

// Find returns up to limit versions that match q, newest first. It returns an error if there is none.
func (s *Store) Find(ctx context.Context, q Query, limit int) (found []*pb.StoredVersion, err error) {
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
	for _, name := range names[:min(len(names), limit)] {
		v, err := s.readVersion(ctx, name)
		if err != nil {
			return nil, err
		}
		found = append(found, v)
	}
	return found, nil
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

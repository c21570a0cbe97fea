package extstore

import (
	"context"
	"net/url"
	"path"
	"slices"
	"strings"
	"time"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

// This file lists and deletes managed copies. A scope is a pb.StoredVersion that has only the ID of a
// cluster, and optionally an artifact.

// startedObject is next to the JSON objects of an artifact. It is written first and deleted last, so a
// listing also finds an artifact whose only upload was abandoned.
const startedObject = "started"

// ManagedArtifacts returns the artifacts of which the store has complete or partial managed copies.
func (s *Store) ManagedArtifacts(ctx context.Context, scope *pb.StoredVersion) (names []string, err error) {
	objects, err := s.list(ctx, rootDir(scope)+"@artifacts/")
	for _, o := range objects {
		segment := path.Dir(o.Name)
		if name, err := url.PathUnescape(strings.ReplaceAll(segment, "=", "%")); err == nil && escapeSegment(name) == segment {
			names = append(names, name)
		}
	}
	return slices.Compact(names), err
}

// ManagedVersions returns the managed copies of an artifact, newest first. It omits damaged JSON objects.
func (s *Store) ManagedVersions(ctx context.Context, scope *pb.StoredVersion) ([]*pb.StoredVersion, error) {
	versions, _, err := s.readManaged(ctx, scope)
	return versions, err
}

func (s *Store) readManaged(ctx context.Context, scope *pb.StoredVersion) (versions []*pb.StoredVersion, damaged []string, err error) {
	names, err := s.versionNames(ctx, scope)
	if err != nil {
		return nil, nil, err
	}
	for _, name := range names {
		v, err := s.readVersion(ctx, name)
		switch {
		case err == nil:
			versions = append(versions, v)
		case fault.Kind(err) == pb.ErrorKind_ERROR_KIND_NOT_FOUND:
			damaged = append(damaged, name)
		default:
			return nil, nil, err
		}
	}
	return versions, damaged, nil
}

// DeleteManaged deletes the given copies of an artifact, its damaged JSON objects, and the content that the
// other copies do not use.
func (s *Store) DeleteManaged(ctx context.Context, scope *pb.StoredVersion, unwanted []*pb.StoredVersion) error {
	content, err := s.list(ctx, runDir(scope))
	if err != nil {
		return err
	}
	versions, names, err := s.readManaged(ctx, scope)
	if err != nil {
		return err
	}
	isUnwanted := map[string]bool{}
	for _, v := range unwanted {
		isUnwanted[versionObject(v)] = true
	}
	parts := runParts{kept: map[string]bool{}, dropped: map[string]bool{}}
	for _, v := range versions {
		digests := parts.kept
		if isUnwanted[versionObject(v)] {
			digests = parts.dropped
			names = append(names, versionObject(v))
		}
		digests[digestName(v.Parts[0])] = true
	}
	if err := s.deleteAll(ctx, "", names); err != nil {
		return err
	}
	return s.pruneContent(ctx, scope, parts, content, time.Now().Add(-abandonedAfter))
}

// DeleteAllManaged deletes every object of an artifact's managed copies.
func (s *Store) DeleteAllManaged(ctx context.Context, scope *pb.StoredVersion) error {
	names, err := s.versionNames(ctx, scope)
	if err != nil {
		return err
	}
	if err := s.deleteAll(ctx, "", names); err != nil {
		return err
	}
	for _, dir := range []string{runDir(scope), sharedDir(scope), versionsDir(scope)} {
		objects, err := s.list(ctx, dir)
		if err != nil {
			return err
		}
		names = nil
		for _, o := range objects {
			names = append(names, o.Name)
		}
		if err := s.deleteAll(ctx, dir, names); err != nil {
			return err
		}
	}
	return nil
}

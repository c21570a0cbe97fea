package extstore

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	pb "llmos/proto/llmos/v1"
	"llmos/transport/chunk"
	"llmos/transport/objstore"
)

// This file keeps pruning from deleting the shared objects that an upload uses. After a leader change,
// two nodes can work on the same run, and a store has no locks. Each side therefore writes a claim that
// lists its objects, and then reads the claims of the other side. At least one side sees the conflict.
// Pruning then keeps the objects, or the upload fails and is retried.
//
// A claim is a treeIndex without extents.

const (
	uploadClaimPrefix = "upload-"
	deleteClaimPrefix = "delete-"
	// deleteTimeout limits the deletions under one claim.
	deleteTimeout = 10 * time.Minute
	// deleteClaimLifetime is the age at which the claim of a failed deletion expires.
	deleteClaimLifetime = 2 * deleteTimeout
)

func (s *Store) putClaim(ctx context.Context, name string, objects []sharedObject) error {
	claim := treeIndex{Objects: objects}
	return s.put(ctx, name, claim.encode())
}

// readClaim returns the objects of a claim. A released claim has none.
func (s *Store) readClaim(ctx context.Context, name string) ([]sharedObject, error) {
	data, err := s.get(ctx, name, chunk.MaxManifestBytes)
	if errors.Is(err, objstore.ErrNotFound) {
		return nil, nil
	}
	if err != nil {
		return nil, readError(name, err)
	}
	claim, err := decodeTreeIndex(data)
	if err != nil {
		return nil, damagedError(name, err)
	}
	return claim.Objects, nil
}

// claimForUpload protects the objects of the part p until Commit. It returns the sizes of the run's
// shared objects.
func (s *Store) claimForUpload(ctx context.Context, v *pb.StoredVersion, p *pb.StoredPart, objects []sharedObject) (map[string]int, error) {
	if err := s.putClaim(ctx, claimsDir(v)+uploadClaimPrefix+digestName(p), objects); err != nil {
		return nil, err
	}
	needed := map[sharedObject]bool{}
	for _, o := range objects {
		needed[o] = true
	}
	return s.listAfterDeletions(ctx, v, needed)
}

// releaseUploadClaims deletes the claims of a committed version. A claim that stays expires later.
func (s *Store) releaseUploadClaims(ctx context.Context, v *pb.StoredVersion) {
	var names []string
	for _, p := range v.Parts {
		names = append(names, uploadClaimPrefix+digestName(p))
	}
	_ = s.deleteAll(ctx, claimsDir(v), names)
}

// listAfterDeletions returns the sizes of the run's shared objects. It returns an error if a running
// deletion may still remove a needed object.
func (s *Store) listAfterDeletions(ctx context.Context, v *pb.StoredVersion, needed map[sharedObject]bool) (map[string]int, error) {
	claims, err := s.list(ctx, claimsDir(v))
	if err != nil {
		return nil, err
	}
	var now time.Time // a lower bound on the store's clock
	for _, c := range claims {
		if c.Modified.After(now) {
			now = c.Modified
		}
	}
	for _, c := range claims {
		if !strings.HasPrefix(c.Name, deleteClaimPrefix) || now.Sub(c.Modified) > deleteClaimLifetime {
			continue
		}
		objects, err := s.readClaim(ctx, claimsDir(v)+c.Name)
		if err != nil {
			return nil, fmt.Errorf("cannot check for running deletions: %w", err)
		}
		for _, o := range objects {
			if needed[o] {
				return nil, fmt.Errorf("the upload needs the object %s, which is being deleted", sharedObjectsDir(v)+o.Name)
			}
		}
	}
	return s.listSizes(ctx, sharedObjectsDir(v))
}

// checkShared returns an error if a needed object is missing or is being deleted.
func (s *Store) checkShared(ctx context.Context, v *pb.StoredVersion, needed map[sharedObject]bool) error {
	if len(needed) == 0 {
		return nil
	}
	stored, err := s.listAfterDeletions(ctx, v, needed)
	if err != nil {
		return err
	}
	return requireStored(v, needed, stored)
}

func requireStored(v *pb.StoredVersion, needed map[sharedObject]bool, stored map[string]int) error {
	for o := range needed {
		if stored[o.Name] != o.Bytes {
			return fmt.Errorf("the object %s was deleted or changed during the upload", sharedObjectsDir(v)+o.Name)
		}
	}
	return nil
}

// sharedObjectsOf returns the shared objects that the given parts of v's run use.
func (s *Store) sharedObjectsOf(ctx context.Context, v *pb.StoredVersion, parts []*pb.StoredPart) (map[sharedObject]bool, error) {
	var mu sync.Mutex
	objects := map[sharedObject]bool{}
	reads, ctx := errgroup.WithContext(ctx)
	reads.SetLimit(parallelRequests)
	for _, p := range parts {
		reads.Go(func() error {
			_, index, err := s.readManifestObject(ctx, v, p)
			if index == nil {
				return err
			}
			mu.Lock()
			defer mu.Unlock()
			for _, o := range index.Objects {
				objects[o] = true
			}
			return nil
		})
	}
	return objects, reads.Wait()
}

package extstore

import (
	"context"
	"crypto/rand"
	"errors"
	"path"
	"slices"
	"strings"
	"time"

	pb "llmos/proto/llmos/v1"
	"llmos/transport/objstore"
)

// abandonedAfter is how much older than the newest version an unfinished upload must be before it is
// deleted. A younger upload may be the work of a new leader.
const abandonedAfter = time.Hour

// pruneContent deletes the content of v's run that no retained version uses, except for the uploads that
// were active after the given time.
//
// An unreadable version may use any content, so pruneContent deletes nothing while such a version is
// retained. That state ends when the run has enough newer steps.
func (s *Store) pruneContent(ctx context.Context, v *pb.StoredVersion, parts runParts, content []objstore.ObjectInfo,
	abandonedBefore time.Time) error {
	uploading, err := s.expireClaims(ctx, v, abandonedBefore)
	if err != nil || parts.keptUnknown {
		return err
	}
	var unused []string
	for _, o := range content {
		digest := path.Dir(o.Name)
		if !parts.kept[digest] && !uploading[digest] && (parts.dropped[digest] || o.Modified.Before(abandonedBefore)) {
			unused = append(unused, o.Name)
		}
	}
	if err := s.deleteAll(ctx, runDir(v), unused); err != nil {
		return err
	}
	return s.pruneShared(ctx, v)
}

// expireClaims deletes the claims that were written before the given time. It returns the digests of the
// parts whose upload claims remain.
func (s *Store) expireClaims(ctx context.Context, v *pb.StoredVersion, before time.Time) (uploading map[string]bool, err error) {
	claims, err := s.list(ctx, claimsDir(v))
	if err != nil {
		return nil, err
	}
	uploading = map[string]bool{}
	var expired []string
	for _, c := range claims {
		if c.Modified.Before(before) {
			expired = append(expired, c.Name)
		} else if digest, ok := strings.CutPrefix(c.Name, uploadClaimPrefix); ok {
			uploading[digest] = true
		}
	}
	return uploading, s.deleteAll(ctx, claimsDir(v), expired)
}

// runParts divides the parts of a run by the fate of their versions.
type runParts struct {
	kept, dropped map[string]bool // by digestName
	keptUnknown   bool            // a retained version is unreadable
}

// deleteOldVersions retains the last save of the keep newest readable steps, and deletes the other JSON
// objects. It also retains the keep newest readable saves, because a download may be reading a save that
// was just replaced. An object's name shows its run, step and age, so an old object is deleted even if
// it is unreadable.
func (s *Store) deleteOldVersions(ctx context.Context, newest *pb.StoredVersion, keep int) (runParts, error) {
	parts := runParts{kept: map[string]bool{}, dropped: map[string]bool{}}
	names, err := s.runVersionNames(ctx, newest)
	if err != nil {
		return parts, err
	}
	readable := 0
	keptSteps := map[string]bool{}
	var old []string
	for _, name := range names {
		v, err := s.readVersion(ctx, name)
		step := name[strings.LastIndexByte(name, '+'):]
		isNeeded := readable < keep || len(keptSteps) < keep && !keptSteps[step]
		digests := parts.kept
		switch {
		case ctx.Err() != nil:
			return parts, ctx.Err()
		case !isNeeded && name != versionObject(newest):
			digests = parts.dropped
			old = append(old, name)
		case err != nil:
			parts.keptUnknown = true
		default:
			readable++
			keptSteps[step] = true
		}
		for _, p := range v.GetParts() {
			digests[digestName(p)] = true
		}
	}
	return parts, s.deleteAll(ctx, "", old)
}

// pruneShared deletes the shared objects that no version and no upload uses.
func (s *Store) pruneShared(ctx context.Context, v *pb.StoredVersion) error {
	stored, err := s.list(ctx, sharedObjectsDir(v))
	if err != nil {
		return err
	}
	var unused []sharedObject
	for _, o := range stored {
		if o.Bytes > 0 && o.Bytes <= maxSharedBytes { // a claim cannot list other sizes
			unused = append(unused, sharedObject{o.Name, int(o.Bytes)})
		}
	}
	unused, err = s.withoutUsed(ctx, v, unused)
	if err != nil || len(unused) == 0 {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, deleteTimeout)
	defer cancel()
	claim := claimsDir(v) + deleteClaimPrefix + rand.Text()
	if err := s.putClaim(ctx, claim, unused); err != nil {
		return err
	}
	unused, err = s.withoutUsed(ctx, v, unused) // an upload may have started before the claim was visible
	if err != nil {
		return errors.Join(err, s.delete(ctx, claim))
	}
	var names []string
	for _, o := range unused {
		names = append(names, o.Name)
	}
	if err := s.deleteAll(ctx, sharedObjectsDir(v), names); err != nil {
		return err // The claim stays, because a failed request may still take effect.
	}
	return s.delete(ctx, claim)
}

// withoutUsed returns the candidates that no version and no upload of v's run uses. It returns none if a
// claim, a version or an index is unreadable.
func (s *Store) withoutUsed(ctx context.Context, v *pb.StoredVersion, candidates []sharedObject) ([]sharedObject, error) {
	if len(candidates) == 0 {
		return nil, nil
	}
	// Commit writes the version before it releases the claims, so the claims must be read first.
	claims, err := s.list(ctx, claimsDir(v))
	if err != nil {
		return nil, err
	}
	used := map[string]bool{}
	for _, c := range claims {
		if !strings.HasPrefix(c.Name, uploadClaimPrefix) {
			continue
		}
		objects, err := s.readClaim(ctx, claimsDir(v)+c.Name)
		if err != nil {
			return nil, ctx.Err()
		}
		for _, o := range objects {
			used[o.Name] = true
		}
	}
	names, err := s.runVersionNames(ctx, v)
	if err != nil {
		return nil, err
	}
	for _, name := range names {
		version, err := s.readVersion(ctx, name)
		if err != nil {
			return nil, ctx.Err()
		}
		objects, err := s.sharedObjectsOf(ctx, v, version.Parts)
		if err != nil {
			return nil, ctx.Err()
		}
		for o := range objects {
			used[o.Name] = true
		}
	}
	return slices.DeleteFunc(candidates, func(o sharedObject) bool { return used[o.Name] }), nil
}

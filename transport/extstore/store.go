// Package extstore keeps checkpoints and artifact versions in an S3 bucket or a directory outside the
// cluster. A store needs no cluster to be read.
//
// Below the store's location, each queue has these objects:
//
//	QUEUE/@checkpoints/JOB_NAME/TIME+RUN+STEP.json   a pb.StoredVersion
//	QUEUE/@artifacts/NAME/TIME+RUN+VERSION.json      a pb.StoredVersion
//	QUEUE/@content/RUN/DIGEST/manifest               a chunk.Manifest or a treeIndex
//	QUEUE/@content/RUN/DIGEST/N                      the consecutive chunks of block N
//	QUEUE/@shared/RUN/objects/HASH                   chunks, or compressed pieces of a manifest
//	QUEUE/@shared/RUN/claims/upload-DIGEST           the shared objects that an upload uses
//	QUEUE/@shared/RUN/claims/delete-ID               the shared objects that are being deleted
//
// RUN identifies one job or one artifact version among those of all clusters. Runs share no content, so
// a job deletes only its own objects. The blocks are written first, then the manifest, and then the
// JSON object. A version whose JSON object exists is therefore complete.
//
// A part has one of two layouts. In the block layout, the part has its own numbered blocks. In the tree
// layout, the part's manifest object is an index into the shared objects of the run. The shared objects
// are outside @content, because a release without the tree layout deletes unknown objects there.
//
// The managed copies of a cluster have the same objects, with @clusters/CLUSTER in place of QUEUE. They
// include personal volumes, so access to the objects of a queue must not reveal them. All managed copies of
// an artifact are one run in the tree layout.
package extstore

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	pb "llmos/proto/llmos/v1"
	"llmos/transport/objstore"
)

const (
	// requestTimeout limits the transfer of one object, and one listing.
	requestTimeout = 5 * time.Minute
	// parallelRequests limits the concurrent requests of one operation that transfer no blocks.
	parallelRequests = 16
)

// Store is an open store. It is safe for concurrent use.
type Store struct {
	location string
	objects  objstore.Store
}

// Open returns the store at location, in the form that objstore.OpenExisting accepts.
func Open(location string) (*Store, error) {
	objects, err := objstore.OpenExisting(location)
	if err != nil {
		return nil, err
	}
	return &Store{location, objects}, nil
}

// escapeSegment turns any name into one segment of an object name.
func escapeSegment(name string) string {
	var b strings.Builder
	for i := range len(name) {
		c := name[i]
		if 'a' <= c && c <= 'z' || 'A' <= c && c <= 'Z' || '0' <= c && c <= '9' || c == '-' || c == '_' || c == '.' && i > 0 {
			b.WriteByte(c)
		} else {
			fmt.Fprintf(&b, "=%02x", c)
		}
	}
	return b.String()
}

func queueDir(queue string) string {
	segments := strings.Split(queue, "/")
	for i := range segments {
		segments[i] = escapeSegment(segments[i])
	}
	return strings.Join(segments, "/") + "/"
}

// timestamp formats a time so that later times sort later.
func timestamp(ms int64) string { return time.UnixMilli(ms).UTC().Format("20060102T150405.000Z") }

// rootDir returns the prefix of all objects of v.
func rootDir(v *pb.StoredVersion) string {
	if v.Managed != nil {
		return "@clusters/" + escapeSegment(v.Managed.ClusterId) + "/"
	}
	return queueDir(v.Queue)
}

func runName(v *pb.StoredVersion) string {
	if v.Managed != nil {
		return escapeSegment(v.Artifact)
	}
	return timestamp(v.OriginMs) + "-" + escapeSegment(v.JobId+v.Artifact)
}

// versionsDir returns the prefix of the JSON objects with the same queue and name as v.
func versionsDir(v *pb.StoredVersion) string {
	if v.Artifact != "" {
		return rootDir(v) + "@artifacts/" + escapeSegment(v.Artifact) + "/"
	}
	return rootDir(v) + "@checkpoints/" + escapeSegment(v.JobName) + "/"
}

func versionObject(v *pb.StoredVersion) string {
	return fmt.Sprintf("%s%s+%s+%d.json", versionsDir(v), timestamp(v.TimeMs), runName(v), v.Number)
}

func runDir(v *pb.StoredVersion) string { return rootDir(v) + "@content/" + runName(v) + "/" }

func partDir(v *pb.StoredVersion, p *pb.StoredPart) string {
	return runDir(v) + digestName(p) + "/"
}

func digestName(p *pb.StoredPart) string { return fmt.Sprintf("%x", p.ManifestSha256) }

func sharedDir(v *pb.StoredVersion) string { return rootDir(v) + "@shared/" + runName(v) + "/" }

func sharedObjectsDir(v *pb.StoredVersion) string { return sharedDir(v) + "objects/" }

func claimsDir(v *pb.StoredVersion) string { return sharedDir(v) + "claims/" }

const manifestObject = "manifest"

func (s *Store) put(ctx context.Context, name string, data []byte) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	return s.objects.Put(ctx, name, bytes.NewReader(data), int64(len(data)))
}

// get returns up to limit bytes of an object.
func (s *Store) get(ctx context.Context, name string, limit int64) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	r, err := s.objects.Get(ctx, name, 0, -1)
	if err != nil {
		return nil, err
	}
	defer r.Close()
	return io.ReadAll(io.LimitReader(r, limit))
}

func (s *Store) delete(ctx context.Context, name string) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	return s.objects.Delete(ctx, name)
}

// list returns the objects below dir, sorted by their names relative to dir.
func (s *Store) list(ctx context.Context, dir string) (objects []objstore.ObjectInfo, err error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	for o, err := range s.objects.List(ctx, dir) {
		if err != nil {
			return nil, err
		}
		o.Name = strings.TrimPrefix(o.Name, dir)
		objects = append(objects, o)
	}
	slices.SortFunc(objects, func(a, b objstore.ObjectInfo) int { return strings.Compare(a.Name, b.Name) })
	return objects, nil
}

// listSizes returns the sizes of the objects below dir, by their names relative to dir.
func (s *Store) listSizes(ctx context.Context, dir string) (map[string]int, error) {
	objects, err := s.list(ctx, dir)
	sizes := make(map[string]int, len(objects))
	for _, o := range objects {
		sizes[o.Name] = int(o.Bytes)
	}
	return sizes, err
}

// deleteAll deletes the objects with the given names relative to dir.
func (s *Store) deleteAll(ctx context.Context, dir string, names []string) error {
	deletes, ctx := errgroup.WithContext(ctx)
	deletes.SetLimit(parallelRequests)
	for _, name := range names {
		deletes.Go(func() error {
			if err := ctx.Err(); err != nil {
				return err
			}
			return s.delete(ctx, dir+name)
		})
	}
	return deletes.Wait()
}

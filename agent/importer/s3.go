package importer

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"net/url"
	"os"
	"path"
	"slices"
	"strings"

	"llmos/proto/fault"
	"llmos/proto/importsource"
	pb "llmos/proto/llmos/v1"
	"llmos/transport/chunk"
	"llmos/transport/objstore"
)

const (
	maxConcurrentObjects = 8
	maxFileNameBytes     = 255 // longest allowed path component
)

// s3Import is a download from one bucket.
type s3Import struct {
	downloadRequest
	address objstore.ExternalAddress
	bucket  *objstore.ExternalBucket
}

// withS3Key opens the bucket of an s3:// address, and calls use with the address's key. The key is
// literal. If use returns no result for the literal key, withS3Key tries the percent-decoded key, so
// that the address can also be a URL.
func (r downloadRequest) withS3Key(use func(s s3Import, key string) (string, error)) (string, error) {
	address, err := objstore.ParseExternalAddress(r.URL)
	if err != nil {
		return "", err
	}
	if len(r.SHA256) > 0 {
		return "", invalidArgumentError("a checksum applies only to a single file, but %s is an S3 address, which can contain several objects", address).Hint("omit --sha256")
	}
	transport := r.selectTransport()
	if r.member != nil {
		address.Anonymous = true
	} else {
		direct, err := objstore.NewS3Transport()
		if err != nil {
			return "", err
		}
		defer direct.CloseIdleConnections()
		transport = direct
	}
	bucket, err := objstore.OpenExternalBucket(address, pacedTransport{r.retrier, r.retrier.watch(transport)})
	if err != nil {
		return "", err
	}
	s := s3Import{r, address, bucket}
	name, err := use(s, address.Key)
	decoded, decodeErr := url.PathUnescape(address.Key)
	if name == "" && decodeErr == nil && decoded != address.Key && (errors.Is(err, objstore.ErrNotFound) || errors.Is(err, objstore.ErrForbidden)) {
		var decodedErr error
		if name, decodedErr = use(s, decoded); !errors.Is(decodedErr, objstore.ErrNotFound) {
			err = decodedErr
		}
	}
	return name, s.describeError(err)
}

// resolveS3 identifies the current objects at an s3:// address by a hash of their listing.
func (r downloadRequest) resolveS3(ctx context.Context) (*Remote, error) {
	c := &Remote{}
	var err error
	c.Source, err = r.withS3Key(func(s s3Import, key string) (string, error) {
		prefix := key
		if prefix != "" && !strings.HasSuffix(prefix, "/") {
			prefix += "/"
		}
		t, err := s.listTree(ctx, prefix)
		if len(t.files) == 0 && key != prefix && (err == nil || errors.Is(err, objstore.ErrForbidden)) {
			var object objstore.BucketObject
			statErr := s.retrier.run(ctx, func() (_ bool, err error) {
				object, err = s.bucket.Stat(ctx, key)
				return false, err
			})
			t.files, t.totalBytes, err = append(t.files, object), object.Bytes, singleObjectError(err, statErr)
		}
		if err != nil || len(t.files) == 0 {
			return "", cmp.Or(err, objstore.ErrNotFound)
		}
		sum := sha256.New()
		fmt.Fprintf(sum, "%q\n", r.URL) // includes the option endpoint
		for _, k := range t.files {
			fmt.Fprintf(sum, "%q %q %d %d\n", k.Name, k.ETag, k.Bytes, k.Modified.Unix())
		}
		c.Bytes = t.totalBytes
		return fmt.Sprintf("%s%.200s with listing %x", importsource.VerifiedPrefix, strings.ToValidUTF8(s.address.String(), "?"), sum.Sum(nil)[:16]), nil
	})
	c.Download = func(ctx context.Context, dest *chunk.Import) (string, error) {
		name, err := r.download(ctx, dest)
		if err != nil {
			return "", err
		}
		after, err := r.resolveS3(ctx)
		if err == nil && after.Source != c.Source {
			err = fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "the objects changed during the import").Hint("wait until nothing writes to the prefix, and run the command again")
		}
		return name, err
	}
	return c, err
}

// downloadKey downloads all objects under a prefix into a directory named after the prefix's last
// component. If there are none, or the listing is denied, it downloads the single object with that
// key. The name is empty if downloadKey has created nothing in s.dest.
func (s s3Import) downloadKey(ctx context.Context, key string) (name string, err error) {
	name = path.Base(key)
	if name == "." || name == "/" || name == ".." {
		name = s.address.Bucket
	}
	prefix := key
	if prefix != "" && !strings.HasSuffix(prefix, "/") {
		prefix += "/"
	}
	t, listErr := s.listTree(ctx, prefix)
	isEmpty := len(t.files) == 0 && len(t.dirs) == 0
	switch {
	case isEmpty && key != prefix && (listErr == nil || errors.Is(listErr, objstore.ErrForbidden)):
		if err := s.downloadObject(ctx, key, nil, name, s.onProgress); err != nil {
			_ = os.Remove(s.dest.Path(name))
			return "", singleObjectError(listErr, err)
		}
		return name, nil
	case isEmpty || listErr != nil:
		return "", cmp.Or(listErr, objstore.ErrNotFound)
	}
	if err := t.checkNameConflicts(); err != nil {
		return "", err
	}
	if key != prefix {
		// The credentials may allow access only to the longer prefix.
		isObject, err := s.hasObject(ctx, key)
		if err != nil && !errors.Is(err, objstore.ErrForbidden) {
			return "", err
		}
		if isObject {
			return "", invalidArgumentError("the S3 address is ambiguous: %q is an object, and other objects have the prefix %q", key, prefix).Hint("to import the objects under the prefix, end the address with /")
		}
	}
	if err := s.downloadObjectTree(ctx, t, name); err != nil {
		return name, err
	}
	// S3 has no snapshots, so only a second listing shows that the objects belong together.
	after, err := s.listTree(ctx, prefix)
	if err != nil {
		return name, err
	}
	return name, t.checkUnchanged(after)
}

// singleObjectError returns the result of reading a key as one object, after the listing of the key
// as a prefix was empty or denied. If the object is also missing or denied, the key may be a prefix,
// so the denied listing is the cause.
func singleObjectError(listErr, objectErr error) error {
	if errors.Is(objectErr, objstore.ErrNotFound) || errors.Is(objectErr, objstore.ErrForbidden) {
		return cmp.Or(listErr, objectErr)
	}
	return objectErr
}

// hasObject reports whether the bucket has an object with exactly the given key.
func (s s3Import) hasObject(ctx context.Context, key string) (found bool, err error) {
	err = s.retrier.run(ctx, func() (bool, error) {
		_, err := s.bucket.Stat(ctx, key)
		return false, err
	})
	if errors.Is(err, objstore.ErrNotFound) {
		return false, nil
	}
	if err != nil {
		return false, err
	}
	// A service that is backed by a file system may describe a directory as an object.
	var budget listingBudget
	err = s.list(ctx, key, func(k objstore.BucketObject) bool {
		found = k.Name == key
		return !found && budget.add(true, len(k.Name))
	})
	return found, err
}

// list calls visit once for each object under prefix, in any order, until visit returns false. After
// a transient error, the listing restarts, because an unsorted listing cannot resume at a key.
func (s s3Import) list(ctx context.Context, prefix string, visit func(objstore.BucketObject) bool) error {
	visited := map[string]bool{}
	return s.retrier.run(ctx, func() (progressed bool, err error) {
		for k, err := range s.bucket.List(ctx, prefix) {
			if err != nil {
				return progressed, err
			}
			if visited[k.Name] {
				continue
			}
			visited[k.Name] = true
			progressed = true
			if !visit(k) {
				break
			}
		}
		return progressed, nil
	})
}

// listTree lists the objects under prefix and checks the limits of an import.
func (s s3Import) listTree(ctx context.Context, prefix string) (*objectTree, error) {
	t := &objectTree{prefix: prefix, dirs: map[string]bool{}}
	var invalid error
	var budget listingBudget
	err := s.list(ctx, prefix, func(k objstore.BucketObject) bool {
		files := len(t.files)
		invalid = t.addKey(k)
		if !budget.add(len(t.files) > files, len(k.Name)+len(k.ETag)) {
			invalid = invalidArgumentError("%s contains more than %d objects or %d MiB of names, which is the limit for one import", s.address, maxBucketObjects, maxListingBytes>>20).
				Hint("use a longer prefix")
		}
		return invalid == nil
	})
	slices.SortFunc(t.files, func(a, b objstore.BucketObject) int { return strings.Compare(a.Name, b.Name) })
	return t, cmp.Or(err, invalid)
}

// objectTree maps object keys to files and directories.
type objectTree struct {
	prefix     string
	files      []objstore.BucketObject // sorted by key
	dirs       map[string]bool
	totalBytes int64
}

// checkUnchanged returns an error that names the first object that differs in a later listing.
func (t *objectTree) checkUnchanged(later *objectTree) error {
	for i := range max(len(t.files), len(later.files)) {
		switch {
		case i == len(t.files) || i < len(later.files) && later.files[i].Name < t.files[i].Name:
			return sourceChangedError(later.files[i].Name, "added")
		case i == len(later.files) || later.files[i].Name != t.files[i].Name:
			return sourceChangedError(t.files[i].Name, "deleted")
		}
		if a, b := t.files[i], later.files[i]; a.ETag != b.ETag || a.Bytes != b.Bytes || a.ETag == "" && !a.Modified.Equal(b.Modified) {
			return sourceChangedError(a.Name, "replaced")
		}
	}
	return nil
}

func sourceChangedError(key, change string) error {
	return fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "object %q was %s during the import", key, change).
		Hint("wait until nothing writes to the prefix, and run the command again")
}

// addKey adds an object to the tree. It returns an error for a key that is not a valid file path,
// so that no object is silently omitted.
func (t *objectTree) addKey(k objstore.BucketObject) error {
	below := strings.TrimPrefix(k.Name, t.prefix)
	isDir := strings.HasSuffix(below, "/") || below == ""
	at := strings.TrimSuffix(below, "/")
	if isDir && k.Bytes > 0 {
		return invalidArgumentError("object %q has a directory name, but contains %d bytes", k.Name, k.Bytes).Hint("copy the object to a key that does not end with /")
	}
	for part := range strings.SplitSeq(at, "/") {
		if at != "" && (part == "" || part == "." || part == ".." || len(part) > maxFileNameBytes || strings.ContainsRune(part, 0)) {
			return invalidArgumentError("cannot import object %q: its key contains %q, which is not a valid file name", k.Name, part).
				Hint("copy the object to another key, or use a prefix that excludes it")
		}
	}
	for dir := at; dir != "" && dir != "."; dir = path.Dir(dir) {
		if dir == at && !isDir {
			continue
		}
		if t.dirs[dir] {
			break
		}
		t.dirs[dir] = true
	}
	if isDir {
		t.dirs["."] = true
		return nil
	}
	t.files = append(t.files, k)
	t.totalBytes += k.Bytes
	return nil
}

// checkNameConflicts returns an error if a key would be both a file and a directory.
func (t *objectTree) checkNameConflicts() error {
	for _, k := range t.files {
		if t.dirs[strings.TrimPrefix(k.Name, t.prefix)] {
			return invalidArgumentError("cannot import object %q as a file, because other objects have the prefix %q", k.Name, k.Name+"/").Hint("copy the object to another key, or use a prefix that excludes it")
		}
	}
	return nil
}

// downloadObjectTree downloads the objects of t into the directory name in parallel.
func (s s3Import) downloadObjectTree(ctx context.Context, t *objectTree, name string) error {
	for dir := range t.dirs {
		if err := os.MkdirAll(s.dest.Path(path.Join(name, dir)), 0o755); err != nil {
			return err
		}
	}
	files := make([]chunk.ImportFile, len(t.files))
	for i, k := range t.files {
		files[i] = chunk.ImportFile{Path: path.Join(name, strings.TrimPrefix(k.Name, t.prefix)), Size: k.Bytes, Origin: s.objectOrigin(k.Name, k.ETag)}
	}
	return s.downloadFiles(ctx, files, t.totalBytes, func(ctx context.Context, i int, onProgress func(have, total int64)) error {
		return s.downloadObject(ctx, t.files[i].Name, &t.files[i], files[i].Path, onProgress)
	})
}

// objectOrigin identifies one version of an object, or returns "" if the object has no ETag.
func (s s3Import) objectOrigin(key, etag string) string {
	if etag == "" {
		return ""
	}
	return fmt.Sprintf("s3 %s %q", s.address.ObjectID(key), etag)
}

// describeError adds the address or a hint to the error of an import.
func (s s3Import) describeError(err error) error {
	switch {
	case err == nil:
		return nil
	case errors.Is(err, objstore.ErrNotFound):
		return invalidArgumentError("no objects were found at %s", s.address).Hint("check the address with an S3 client; llmos accesses the bucket with the node's credentials")
	case s.member != nil && errors.Is(err, objstore.ErrForbidden):
		return fault.New(pb.ErrorKind_ERROR_KIND_DENIED, "%s is not public, and only node operators can use the node's S3 credentials", s.address).
			Hint("use a presigned https:// URL for each file, or ask a node operator to import the files")
	case errors.Is(err, objstore.ErrNoCredentials):
		return fault.New(pb.ErrorKind_ERROR_KIND_DENIED, "cannot download %s: %w", s.address, err).
			Hint("add credentials to ~/.aws/credentials of the agent's Unix user on every node, or use a presigned https:// URL")
	}
	return fmt.Errorf("cannot download %s: %w", s.address, err)
}

// downloadObject downloads one object to the new file to. If listed is not nil, the object must be
// that version. Otherwise the download restarts when the object is replaced.
func (s s3Import) downloadObject(ctx context.Context, key string, listed *objstore.BucketObject, to string, onProgress func(have, total int64)) error {
	file := &fileDownload{request: s.downloadRequest, path: to, listed: listed != nil, maxBytes: noSizeLimit, onProgress: onProgress}
	if listed != nil {
		file.maxBytes = min(listed.Bytes, noSizeLimit)
	}
	file.open = func(ctx context.Context, want byteRange, etag string) (*rangeResponse, error) {
		if listed != nil {
			etag = cmp.Or(listed.ETag, etag)
		}
		resp, err := s.bucket.Get(ctx, key, want.from, want.to, etag)
		switch {
		case listed != nil && errors.Is(err, objstore.ErrNotFound):
			return nil, sourceChangedError(key, "deleted")
		case listed != nil && errors.Is(err, objstore.ErrReplaced):
			return nil, sourceChangedError(key, "replaced")
		case errors.Is(err, objstore.ErrReplaced):
			return nil, fmt.Errorf("%w: %w", errBadRange, err)
		case err != nil:
			return nil, err
		case resp.ContentRange == "":
			if resp.Length == unknownSize && listed != nil {
				resp.Length = listed.Bytes
			}
			p := wholeResponse(resp.Body, resp.Length, cmp.Or(resp.ETag, etag))
			p.origin = s.objectOrigin(key, resp.ETag)
			return p, nil
		}
		p, err := partialResponse(resp.Body, resp.ContentRange, cmp.Or(resp.ETag, etag))
		if err == nil && p.total == unknownSize && listed != nil {
			p.total = listed.Bytes
		}
		return p, err
	}
	err := file.run(ctx)
	if listed != nil && errors.Is(err, errLargerThanListed) {
		err = fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "object %q has more than the %d bytes that the listing reported", key, listed.Bytes).Hint("run the command again")
	}
	if err == nil && listed != nil && file.have != listed.Bytes {
		err = fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "object %q has %d bytes, but the listing reported %d bytes", key, file.have, listed.Bytes).Hint("run the command again")
	}
	if err != nil && fault.Kind(err) != pb.ErrorKind_ERROR_KIND_CONFLICT {
		return fmt.Errorf("object %q: %w", key, err)
	}
	return err
}

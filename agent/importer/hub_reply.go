package importer

import (
	jsonv1 "encoding/json"
	"encoding/json/jsontext"
	"encoding/json/v2"
	"errors"
	"io"
	"strings"
)

// This file decodes the replies of a hub's API as streams, so that memory does not grow with a reply.

const (
	maxHubValueBytes = 1 << 20 // one entry of a listing, or one string
	maxHubEntryBytes = 8 << 10 // the path and the checksums of a file; Linux allows paths of 4,096 bytes
	// maxListingBytes limits the names and checksums that an import keeps from all pages of a listing.
	maxListingBytes = 256 << 20
)

// errInvalidReply means that a reply does not have the form of the hub's API.
var errInvalidReply = errors.New("invalid reply")

// hubReply is the JSON body of a response.
type hubReply struct {
	*jsontext.Decoder
	body    io.Reader
	read    int64
	readErr error // a failure of the connection, which a retry can fix
}

func newHubReply(body io.Reader) *hubReply {
	r := &hubReply{body: body}
	r.Decoder = jsontext.NewDecoder(r, jsonv1.DefaultOptionsV1())
	return r
}

// Read supplies the Decoder, which buffers a whole value.
func (r *hubReply) Read(p []byte) (int, error) {
	if r.read > maxHubResponseBytes || r.read-r.InputOffset() > maxHubValueBytes {
		return 0, errInvalidReply
	}
	n, err := r.body.Read(p)
	r.read += int64(n)
	if err != nil && !errors.Is(err, io.EOF) {
		r.readErr = err
	}
	return n, err
}

func (r *hubReply) expect(want jsontext.Kind) error {
	if token, err := r.ReadToken(); err != nil || token.Kind() != want {
		return errInvalidReply
	}
	return nil
}

// forEachEntry calls visit for each entry of a listing, until visit returns an error.
func (r *hubReply) forEachEntry(visit func(hubFile) error) error {
	if err := r.expect('['); err != nil {
		return err
	}
	for r.PeekKind() != ']' {
		var f hubFile
		if json.UnmarshalDecode(r.Decoder, &f) != nil {
			return errInvalidReply
		}
		if err := visit(f); err != nil {
			return err
		}
	}
	return r.expect(']')
}

// findString returns a string field of the top-level object. The object of a revision also lists all files.
func (r *hubReply) findString(name string) (value string, err error) {
	if err := r.expect('{'); err != nil {
		return "", err
	}
	for r.PeekKind() == '"' {
		key, err := r.ReadToken()
		if err == nil && strings.EqualFold(key.String(), name) {
			if json.UnmarshalDecode(r.Decoder, &value) != nil {
				break
			}
			return value, nil
		}
		if err != nil || r.SkipValue() != nil {
			break
		}
	}
	return "", errInvalidReply
}

// listingBudget counts what all pages of a listing have used.
type listingBudget struct{ files, others, bytes int }

// add counts an entry with text of the given size, and reports whether the listing is within the limits.
func (b *listingBudget) add(isFile bool, textBytes int) bool {
	if isFile {
		b.files++
	} else {
		b.others++
	}
	b.bytes += textBytes
	return b.files <= maxBucketObjects && b.others <= maxBucketObjects && b.bytes <= maxListingBytes
}

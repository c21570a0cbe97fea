package objstore

import (
	"bytes"
	"errors"
	"io"
	"net/http"
	"sync/atomic"
)

// Limits on the listings of an ExternalBucket. Amazon S3 returns at most 1,000 objects in a page.
const (
	maxListingPageBytes   = 16 << 20
	maxListingPageEntries = 20_000
	maxListingPages       = 100_000 // of all listings together
)

// ErrListingTooLarge means that a service has exceeded the limits on a listing.
var ErrListingTooLarge = errors.New("the S3 service returned a listing with too many pages, or a page with more than 20,000 entries or 16 MiB")

// listingLimiter bounds the pages of listings, which the S3 client decodes whole.
type listingLimiter struct {
	next  http.RoundTripper
	pages atomic.Int32
}

// RoundTrip implements http.RoundTripper.
func (l *listingLimiter) RoundTrip(req *http.Request) (*http.Response, error) {
	resp, err := l.next.RoundTrip(req)
	query := req.URL.Query()
	if err != nil || !query.Has("prefix") && !query.Has("list-type") && !query.Has("location") {
		return resp, err
	}
	defer resp.Body.Close()
	page, err := io.ReadAll(io.LimitReader(resp.Body, maxListingPageBytes+1))
	tags := bytes.Count(page, []byte("Contents")) + bytes.Count(page, []byte("CommonPrefixes"))
	if len(page) > maxListingPageBytes || tags > 2*maxListingPageEntries || l.pages.Add(1) > maxListingPages {
		page = nil
		err = ErrListingTooLarge
	}
	limited := *resp
	limited.Body = io.NopCloser(io.MultiReader(bytes.NewReader(page), failingReader{err}))
	return &limited, nil
}

// failingReader returns its error, or else io.EOF.
type failingReader struct{ err error }

func (r failingReader) Read([]byte) (int, error) {
	if r.err == nil {
		return 0, io.EOF
	}
	return 0, r.err
}

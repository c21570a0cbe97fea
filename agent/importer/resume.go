package importer

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"time"

	"llmos/proto/util/lazyregexp"
	"llmos/transport/chunk"
)

// unknownSize is the value of a size or offset that the server did not report.
const unknownSize = -1

// noSizeLimit exceeds the size of any file, and is safe from overflow.
const noSizeLimit = 1 << 62

var (
	// errBadRange means that a response cannot continue the bytes that are already on disk. The
	// download restarts from offset 0.
	errBadRange = errors.New("the server did not send the requested range")
	// errPastEnd means that the requested range starts at the end of the file.
	errPastEnd = errors.New("the requested range starts at the end of the file")
	// errLargerThanListed means that the server sends more than fileDownload.maxBytes.
	errLargerThanListed = errors.New("the file is larger than its listed size")
	// errReused ends the download of a file that an earlier import has supplied.
	errReused = errors.New("the file is already stored")
)

// rangeResponse is a response that contains all or part of a file.
type rangeResponse struct {
	body      io.ReadCloser
	partial   bool   // false if body is the whole file
	offset    int64  // file offset of the start of body
	end       int64  // file offset of the end of body, or unknownSize
	total     int64  // size of the whole file, or unknownSize
	validator string // identifies the file version for resuming; empty if unavailable
	origin    string // see chunk.ImportFile.Origin; empty if the response has no strong ETag
}

var contentRangePattern = lazyregexp.New(`^(?i:bytes) (\d{1,18})-(\d{1,18})/(\d{1,18}|\*)$`)

func wholeResponse(body io.ReadCloser, length int64, validator string) *rangeResponse {
	return &rangeResponse{body: body, end: length, total: length, validator: validator}
}

// partialResponse describes a response with a Content-Range header (RFC 9110, 14.4). If the header
// is invalid, partialResponse closes body.
func partialResponse(body io.ReadCloser, contentRange, validator string) (*rangeResponse, error) {
	if match := contentRangePattern().FindStringSubmatch(contentRange); match != nil {
		first, _ := strconv.ParseInt(match[1], 10, 64)
		last, _ := strconv.ParseInt(match[2], 10, 64)
		total, err := strconv.ParseInt(match[3], 10, 64)
		if err != nil {
			total = unknownSize
		}
		if first <= last && (total == unknownSize || last < total) {
			return &rangeResponse{body: body, partial: true, offset: first, end: last + 1, total: total, validator: validator}, nil
		}
	}
	body.Close()
	return nil, fmt.Errorf("%w: Content-Range is %q", errBadRange, contentRange)
}

// fileDownload downloads one file with as many range requests as necessary. It resumes if the
// server can confirm that the file is unchanged, and otherwise restarts.
type fileDownload struct {
	request downloadRequest
	path    string // see chunk.ImportFile.Path
	// listed is true if downloadFiles has searched for a stored copy and has made room for the file.
	// Otherwise the download does both when the first response arrives.
	listed   bool
	maxBytes int64 // size in the listing, or noSizeLimit
	// open requests a range of the file, given the validator of the bytes that are on disk.
	open       func(ctx context.Context, r byteRange, validator string) (*rangeResponse, error)
	onProgress func(have, total int64)

	out       *os.File    // nil until a response has arrived
	have      int64       // bytes in out; they are at the start, unless missing is set
	furthest  int64       // highest value of have; repeating bytes after a restart is not progress
	total     int64       // size of the version in out, or unknownSize
	validator string      // identifies the version in out; empty if the download cannot resume
	missing   []byteRange // sorted; empty unless the ranges are downloaded concurrently
	oneStream bool        // concurrent ranges have failed

	progressMu sync.Mutex
	reported   int64 // like have, but includes the responses that are still arriving
}

// run downloads the file into d.request.dest, and retries transient errors.
func (d *fileDownload) run(ctx context.Context) error {
	select {
	case d.request.streams <- struct{}{}:
		defer func() { <-d.request.streams }()
	case <-ctx.Done():
		return ctx.Err()
	}
	err := d.request.retrier.run(ctx, func() (bool, error) {
		err := d.attempt(ctx)
		progressed := d.have > d.furthest
		d.furthest = max(d.furthest, d.have)
		if errors.Is(err, errBadRange) {
			d.validator = ""
			err = retryableError{error: err}
		}
		return progressed, err
	})
	if errors.Is(err, errReused) {
		return nil
	}
	if d.out != nil {
		err = cmp.Or(err, d.out.Close())
	}
	return describeNoSpace(err)
}

// attempt sends requests until the file is complete or a request fails. A server may send only a
// part of the requested range (RFC 9110, 15.3.7).
func (d *fileDownload) attempt(ctx context.Context) error {
	if d.validator == "" {
		d.have = 0
		d.total = unknownSize
	}
	for d.have != d.total {
		if len(d.missing) > 0 {
			if err := d.receiveRanges(ctx, nil); err != nil {
				return err
			}
			continue
		}
		p, err := d.open(ctx, byteRange{d.have, unknownSize}, d.validator)
		if errors.Is(err, errPastEnd) {
			if d.total == unknownSize {
				return nil
			}
			return errBadRange
		}
		if err != nil {
			return err
		}
		if err := d.receive(ctx, p); err != nil {
			return err
		}
		if d.have != d.total && d.validator == "" {
			return fmt.Errorf("%w: the response has only part of the file, and no strong ETag", errBadRange)
		}
	}
	return nil
}

// receive writes the body of p to the file. If the server allows it, receive downloads the rest of a
// large file in concurrent ranges.
func (d *fileDownload) receive(ctx context.Context, p *rangeResponse) error {
	defer p.body.Close()
	sameVersion := d.validator != "" && p.validator == d.validator
	switch sizesDiffer := p.total != unknownSize && d.total != unknownSize && p.total != d.total; {
	case sameVersion && sizesDiffer, p.partial && (p.offset > d.have || p.end <= d.have || d.have > 0 && !sameVersion):
		return errBadRange
	case !sameVersion || p.total != unknownSize:
		d.total = p.total
	}
	d.have, d.validator = p.offset, p.validator
	if d.total > d.maxBytes {
		return errLargerThanListed
	}
	if err := d.prepareFile(ctx, p); err != nil {
		return err
	}
	if d.canUseRanges(ctx, p) {
		d.missing = splitIntoRanges(d.total)
		return d.receiveRanges(ctx, p)
	}
	n, err := io.Copy(&fileWriter{d, d.have}, io.LimitReader(p.body, d.maxBytes-d.have+1))
	d.have += n
	end := p.end
	if end == unknownSize {
		end = d.total
	}
	switch {
	case d.have > d.maxBytes:
		return errLargerThanListed
	case end != unknownSize && d.have > end || d.total != unknownSize && d.have > d.total:
		return errBadRange
	case err != nil || d.have < end:
		return cmp.Or[error](err, retryableError{error: io.ErrUnexpectedEOF})
	case !p.partial:
		d.total = d.have
	}
	return nil
}

// prepareFile truncates the file to d.have bytes, or creates the file. It returns errReused if the
// store has supplied the file that starts with the response p.
func (d *fileDownload) prepareFile(ctx context.Context, p *rangeResponse) error {
	d.reported = d.have
	if d.have > 0 {
		return d.out.Truncate(d.have)
	}
	name := d.request.dest.Path(d.path)
	if d.out != nil {
		err := errors.Join(d.out.Close(), os.Remove(name))
		d.out = nil
		if err != nil {
			return err
		}
	}
	if !d.listed {
		file := chunk.ImportFile{Path: d.path}
		if d.total != unknownSize {
			file.Size = d.total
			file.Origin = p.origin
		}
		missing, _, err := d.request.planDownload(ctx, []chunk.ImportFile{file})
		if err != nil {
			return err
		}
		if len(missing) == 0 {
			return errReused
		}
	}
	if err := os.MkdirAll(filepath.Dir(name), 0o755); err != nil {
		return err
	}
	var err error
	d.out, err = os.OpenFile(name, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o644) // never opens a link to a stored file
	return err
}

// fileWriter writes one response to the file, reports the progress and watches the disk space.
type fileWriter struct {
	download *fileDownload
	offset   int64
}

func (w *fileWriter) Write(b []byte) (int, error) {
	d := w.download
	n, err := d.out.WriteAt(b, w.offset)
	w.offset += int64(n)
	d.addProgress(int64(n))
	return n, cmp.Or(err, d.request.dest.CountWritten(int64(n)))
}

func (d *fileDownload) addProgress(n int64) {
	d.progressMu.Lock()
	defer d.progressMu.Unlock()
	d.reported += n
	if d.onProgress != nil {
		d.onProgress(d.reported, max(d.total, 0))
	}
}

// ifRangeValidator returns the If-Range value for a response (RFC 9110, 13.1.5), or "" if there is
// none. The value is a strong ETag, or else Last-Modified if that is at least one second before
// Date.
func ifRangeValidator(h http.Header) string {
	if tag := h.Get("ETag"); tag != "" {
		if strings.HasPrefix(tag, "W/") {
			return ""
		}
		return tag
	}
	changed, err := http.ParseTime(h.Get("Last-Modified"))
	now, nerr := http.ParseTime(h.Get("Date"))
	if err != nil || nerr != nil || now.Sub(changed) < time.Second {
		return ""
	}
	return h.Get("Last-Modified")
}

// contradictsValidator reports whether a response names a version other than the If-Range value
// validator. That happens if a server ignores If-Range.
func contradictsValidator(h http.Header, validator string) bool {
	current := h.Get("ETag")
	if _, err := http.ParseTime(validator); err == nil {
		current = h.Get("Last-Modified")
	}
	return current != "" && current != validator
}

// exhaustedRateLimitPattern matches a RateLimit header without remaining requests, and captures the
// seconds until the limit is reset. Hugging Face sends this header instead of Retry-After.
var exhaustedRateLimitPattern = lazyregexp.New(`;\s*r=0\s*;\s*t=(\d{1,9})`)

// retryAfter returns the delay in a response's Retry-After header (RFC 9110, 10.2.3) or RateLimit
// header, or 0.
func retryAfter(h http.Header) time.Duration {
	if seconds, err := strconv.ParseInt(h.Get("Retry-After"), 10, 32); err == nil {
		return time.Duration(seconds) * time.Second
	}
	if at, err := http.ParseTime(h.Get("Retry-After")); err == nil {
		return time.Until(at)
	}
	if match := exhaustedRateLimitPattern().FindStringSubmatch(h.Get("RateLimit")); match != nil {
		seconds, _ := strconv.Atoi(match[1])
		return time.Duration(seconds) * time.Second
	}
	return 0
}

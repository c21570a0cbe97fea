package content

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"strconv"
	"strings"
	"time"

	"llmos/proto/lazyregexp"
)

// unknownSize is the value of a size or offset that the server did not report.
const unknownSize = -1

var (
	// errBadRange means that a response cannot continue the bytes that are already on disk. The
	// download restarts from offset 0.
	errBadRange = errors.New("the server did not send the requested range")
	// errPastEnd means that the requested range starts at the end of the file.
	errPastEnd = errors.New("the requested range starts at the end of the file")
)

// rangeResponse is a response that contains all or part of a file.
type rangeResponse struct {
	body      io.ReadCloser
	partial   bool   // false if body is the whole file
	offset    int64  // file offset of the start of body
	end       int64  // file offset of the end of body, or unknownSize
	total     int64  // size of the whole file, or unknownSize
	validator string // identifies the file version for resuming; empty if unavailable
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
	out      *os.File
	maxBytes int64
	// open requests the file from an offset, given the validator of the bytes before that offset.
	open       func(ctx context.Context, from int64, validator string) (*rangeResponse, error)
	onProgress func(have, total int64)

	have      int64  // bytes in out
	total     int64  // size of the version in out, or unknownSize
	validator string // identifies the version in out; empty if the download cannot resume
}

// run downloads the file and retries transient errors.
func (d *fileDownload) run(ctx context.Context, retrier *retrier) error {
	furthest := int64(0) // Repeating the same bytes after a restart is not progress.
	return retrier.run(ctx, func() (bool, error) {
		err := d.attempt(ctx)
		progressed := d.have > furthest
		furthest = max(furthest, d.have)
		if errors.Is(err, errBadRange) {
			d.validator, err = "", retryableError{error: err}
		}
		return progressed, err
	})
}

// attempt sends requests until the file is complete or a request fails. A server may send only a
// part of the requested range (RFC 9110, 15.3.7).
func (d *fileDownload) attempt(ctx context.Context) error {
	if d.validator == "" {
		d.have, d.total = 0, unknownSize
	}
	for d.have != d.total {
		p, err := d.open(ctx, d.have, d.validator)
		if errors.Is(err, errPastEnd) {
			if d.total == unknownSize {
				return nil
			}
			return errBadRange
		}
		if err != nil {
			return err
		}
		if err := d.receive(p); err != nil {
			return err
		}
		if d.have != d.total && d.validator == "" {
			return fmt.Errorf("%w: the response has only part of the file, and no strong ETag", errBadRange)
		}
	}
	return nil
}

// receive writes the body of p to the file. After a nil error, the file has grown or is complete.
func (d *fileDownload) receive(p *rangeResponse) error {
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
		return tooLargeError(d.total, d.maxBytes)
	}
	if err := d.out.Truncate(d.have); err != nil {
		return err
	}
	n, err := io.Copy(io.NewOffsetWriter(d.out, d.have),
		&progressReader{r: io.LimitReader(p.body, d.maxBytes-d.have+1), bytesRead: d.have, total: max(d.total, 0), onProgress: d.onProgress})
	d.have += n
	end := p.end
	if end == unknownSize {
		end = d.total
	}
	switch {
	case d.have > d.maxBytes:
		return tooLargeError(d.have, d.maxBytes)
	case end != unknownSize && d.have > end || d.total != unknownSize && d.have > d.total:
		return errBadRange
	case err != nil || d.have < end:
		return cmp.Or[error](err, retryableError{error: io.ErrUnexpectedEOF})
	case !p.partial:
		d.total = d.have
	}
	return nil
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

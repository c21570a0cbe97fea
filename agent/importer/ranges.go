package importer

import (
	"cmp"
	"context"
	"errors"
	"io"
	"slices"
	"time"
)

// This file downloads the ranges of a large file concurrently, because many servers limit the rate of
// each connection.

const (
	// maxImportStreams limits the concurrent responses of one import, for all files together.
	maxImportStreams = 16
	minRangeBytes    = 4 << 20
	maxRangeBytes    = 256 << 20
	// rangeProbeTimeout limits the wait for a server that handles one connection at a time.
	rangeProbeTimeout = 5 * time.Second
)

// streamSlots has one element for each stream that an import is using.
type streamSlots chan struct{}

// byteRange is the part [from, to) of a file. If to is unknownSize, the range extends to the end.
type byteRange struct{ from, to int64 }

// isWholeFile reports whether a request for r needs no Range header.
func (r byteRange) isWholeFile() bool { return r.from == 0 && r.to == unknownSize }

// splitIntoRanges divides a file so that every stream can have a range.
func splitIntoRanges(size int64) (ranges []byteRange) {
	step := (size + maxImportStreams - 1) / maxImportStreams
	step = min(max(step, minRangeBytes), maxRangeBytes)
	for from := int64(0); from < size; from += step {
		ranges = append(ranges, byteRange{from, min(from+step, size)})
	}
	return ranges
}

// canUseRanges reports whether the file that starts with the response p is worth dividing, and
// whether the server sends a range of the same version on a second connection. The response stays
// usable, so a server that ignores ranges or accepts a URL only once costs no data.
func (d *fileDownload) canUseRanges(ctx context.Context, p *rangeResponse) bool {
	if d.oneStream || p.partial || d.validator == "" || d.total < 2*minRangeBytes {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, rangeProbeTimeout)
	defer cancel()
	probe, err := d.openRange(ctx, byteRange{d.total - 1, d.total})
	if err != nil {
		return false
	}
	defer probe.body.Close()
	_, err = io.CopyN(io.Discard, probe.body, 1)
	return err == nil
}

// openRange requests a range of the current version. The response may end before the range does.
func (d *fileDownload) openRange(ctx context.Context, r byteRange) (*rangeResponse, error) {
	p, err := d.open(ctx, r, d.validator)
	if err != nil {
		return nil, err
	}
	sameVersion := p.validator == d.validator && (p.total == d.total || p.total == unknownSize)
	if !sameVersion || !p.partial || p.offset != r.from {
		p.body.Close()
		return nil, errBadRange
	}
	return p, nil
}

// rangeResult is the outcome of one response.
type rangeResult struct {
	requested byteRange
	written   int64
	err       error
	extra     bool // the stream has its own slot, in addition to the file's slot
}

// receiveRanges downloads d.missing. first, if not nil, is an open response for the first range.
//
// The file always has one stream, and adds streams while the import has free slots. A request that
// fails without data lowers the number of streams, so the download adapts to a server that limits
// connections. If no stream remains, the caller retries. After any error that is not transient, the
// download continues with one stream, which handles a changed file and reports other errors.
func (d *fileDownload) receiveRanges(ctx context.Context, first *rangeResponse) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	results := make(chan rangeResult)
	active := 0
	start := func(extra bool) {
		r := d.missing[0]
		d.missing = d.missing[1:]
		active++
		go func(p *rangeResponse) {
			written, err := d.receiveRange(ctx, r, p)
			results <- rangeResult{r, written, err, extra}
		}(first)
		first = nil
	}
	limit := maxImportStreams
	ownSlotIsFree := true
	var transient, permanent error
	for {
		canStart := len(d.missing) > 0 && active < limit && ctx.Err() == nil
		if ownSlotIsFree && (canStart || first != nil) {
			ownSlotIsFree = false
			start(false)
			continue
		}
		if active == 0 {
			break
		}
		var slots streamSlots
		if canStart {
			slots = d.request.streams
		}
		select {
		case slots <- struct{}{}:
			start(true)
		case result := <-results:
			active--
			if result.extra {
				<-d.request.streams
			} else {
				ownSlotIsFree = true
			}
			d.recordRange(result)
			switch {
			case result.err == nil || ctx.Err() != nil:
			case !isTransientDownloadError(result.err):
				permanent = result.err
				cancel()
			case result.written == 0:
				transient = result.err
				limit--
			}
		}
	}
	switch {
	case isNoSpaceError(permanent):
		return permanent
	case len(d.missing) == 0:
		return nil
	case permanent != nil:
		d.continueWithOneStream()
		return nil
	}
	return cmp.Or(ctx.Err(), transient)
}

// receiveRange writes the start of a range, or all of it. It sends a request if p is nil.
func (d *fileDownload) receiveRange(ctx context.Context, r byteRange, p *rangeResponse) (written int64, err error) {
	if p == nil {
		if p, err = d.openRange(ctx, r); err != nil {
			return 0, err
		}
	}
	defer p.body.Close()
	stop := context.AfterFunc(ctx, func() { p.body.Close() }) // the first response has another context
	defer stop()
	size := min(p.end, r.to) - r.from
	written, err = io.CopyN(&fileWriter{d, r.from}, p.body, size)
	if errors.Is(err, io.EOF) {
		err = retryableError{error: io.ErrUnexpectedEOF}
	}
	return written, err
}

// recordRange counts the written bytes, and returns the rest of the range to d.missing.
func (d *fileDownload) recordRange(result rangeResult) {
	d.have += result.written
	rest := byteRange{result.requested.from + result.written, result.requested.to}
	if rest.from == rest.to {
		return
	}
	at, _ := slices.BinarySearchFunc(d.missing, rest.from, func(r byteRange, from int64) int { return cmp.Compare(r.from, from) })
	d.missing = slices.Insert(d.missing, at, rest)
}

// continueWithOneStream keeps only the bytes before the first missing range.
func (d *fileDownload) continueWithOneStream() {
	d.have = d.missing[0].from
	d.furthest = d.have
	d.missing = nil
	d.oneStream = true
}

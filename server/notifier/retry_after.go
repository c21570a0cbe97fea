package notifier

import (
	"errors"
	"fmt"
	"net/http"
	"strconv"
	"time"

	pb "llmos/proto/llmos/v1"
)

// maxPause limits a receiver's Retry-After, so that a wrong value cannot make notifications expire.
const maxPause = time.Hour

// pauseError is the error of a receiver that accepts no message for some time.
type pauseError struct {
	status int
	pause  time.Duration
}

func (e pauseError) Error() string {
	return fmt.Sprintf("the receiver returned HTTP %d with Retry-After, so deliveries pause for %s", e.status, e.pause)
}

// parseRetryAfter returns the pause that a response requests (RFC 9110, section 10.2.3), in whole
// seconds. It returns 0 if the header is missing or invalid. A date is relative to the response's
// Date header, because the receiver's clock may differ from the server's clock.
func parseRetryAfter(header http.Header, now time.Time) time.Duration {
	value := header.Get("Retry-After")
	if seconds, err := strconv.ParseUint(value, 10, 32); err == nil || errors.Is(err, strconv.ErrRange) {
		return min(time.Duration(seconds)*time.Second, maxPause)
	}
	until, err := http.ParseTime(value)
	if err != nil {
		return 0
	}
	if date, err := http.ParseTime(header.Get("Date")); err == nil {
		now = date
	}
	return min(max(until.Sub(now.Truncate(time.Second)), 0), maxPause)
}

// requestedPause returns the pause that the receiver requested with the delivery error err, or 0.
func requestedPause(err error) time.Duration {
	var e pauseError
	if !errors.As(err, &e) {
		return 0
	}
	return e.pause
}

// RecordError adds a delivery error to record, together with the pause that the receiver requested.
// A stored pause outlasts a leader change, and also applies to test messages.
func RecordError(record *pb.RecordDeliveries, err error) {
	record.Error = err.Error()
	record.PauseMs = requestedPause(err).Milliseconds()
}

// RemainingPause returns the time until d's receiver accepts messages again, or 0.
func RemainingPause(d *pb.Destination, now time.Time) time.Duration {
	return max(time.UnixMilli(d.GetPausedUntilMs()).Sub(now), 0)
}

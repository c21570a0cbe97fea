package jobspec

import (
	"strings"
	"time"
)

// Accepted timestamp layouts, with and without a time zone.
var (
	timeLayoutsWithZone    = []string{time.RFC3339, "2006-01-02T15:04Z07:00", "2006-01-02 15:04:05Z07:00", "2006-01-02 15:04Z07:00"}
	timeLayoutsWithoutZone = []string{"2006-01-02T15:04:05", "2006-01-02T15:04", "2006-01-02 15:04:05", "2006-01-02 15:04", "2006-01-02"}
)

// Accepted range of years. A year outside this range is probably a typo.
const (
	minYear = 2000
	maxYear = 2200
)

// ParseTime parses a timestamp such as 2026-12-01T08:00Z and returns Unix milliseconds. A timestamp
// without a time zone is interpreted in zone. If zone is nil, such a timestamp is rejected, because
// a file may be parsed on a machine in another zone. A returned error is a *fault.Error with a
// hint.
func ParseTime(text string, zone *time.Location) (int64, error) {
	const hint = "use a date, time and time zone, such as 2026-12-01T08:00Z or 2026-12-01T09:00+01:00"
	text = strings.TrimSpace(text)
	for _, layout := range timeLayoutsWithZone {
		if t, err := time.Parse(layout, text); err == nil {
			return unixMilliInRange(t, text)
		}
	}
	for _, layout := range timeLayoutsWithoutZone {
		in := zone
		if in == nil {
			in = time.UTC
		}
		t, err := time.ParseInLocation(layout, text, in)
		if err != nil {
			continue
		}
		if zone == nil {
			return 0, invalidf("timestamp %s has no time zone", quoteInput(text)).Hint("use %s for UTC, or add an offset such as +01:00", t.Format("2006-01-02T15:04Z07:00"))
		}
		return unixMilliInRange(t, text)
	}
	return 0, invalidf("invalid timestamp %s", quoteInput(text)).Hint(hint)
}

func unixMilliInRange(t time.Time, text string) (int64, error) {
	if y := t.UTC().Year(); y < minYear || y > maxYear {
		return 0, invalidf("timestamp %s is out of range", quoteInput(text)).Hint("use a year from %d to %d", minYear, maxYear)
	}
	return t.UnixMilli(), nil
}

package slurm

import (
	"fmt"
	"strconv"
	"strings"
	"time"
)

// TimeLayout is the format of Slurm's timestamps, which are in local time.
const TimeLayout = "2006-01-02T15:04:05"

const day = 24 * time.Hour

// ParseTimeLimit parses MIN, MIN:SEC, HOUR:MIN:SEC, DAY-HOUR, DAY-HOUR:MIN or DAY-HOUR:MIN:SEC. Like
// Slurm, it rounds up to whole minutes. The result 0 means no limit.
func ParseTimeLimit(text string) (time.Duration, error) {
	if upper := strings.ToUpper(text); upper == "INFINITE" || upper == "UNLIMITED" || text == "-1" {
		return 0, nil
	}
	days, clock, hasDays := strings.Cut(text, "-")
	if !hasDays {
		days, clock = "0", text
	}
	fields := append([]string{days}, strings.Split(clock, ":")...)
	units := []time.Duration{day, time.Hour, time.Minute, time.Second}
	if !hasDays && len(fields) < len(units) {
		units = []time.Duration{day, time.Minute, time.Second}
	}
	var total time.Duration
	for i, field := range fields {
		n, err := strconv.ParseUint(field, 10, 31)
		if err != nil || i >= len(units) || time.Duration(n) > 10_000*day/units[i] {
			return 0, fmt.Errorf("invalid time limit %q: use minutes, HH:MM:SS or D-HH:MM:SS", text)
		}
		total += time.Duration(n) * units[i]
	}
	return (total + time.Minute - 1).Truncate(time.Minute), nil
}

// FormatDuration formats d as squeue does: M:SS, H:MM:SS or D-HH:MM:SS.
func FormatDuration(d time.Duration) string {
	s := int64(max(0, d) / time.Second)
	switch {
	case d >= day:
		return FormatLongDuration(d)
	case d >= time.Hour:
		return fmt.Sprintf("%d:%02d:%02d", s/3600, s/60%60, s%60)
	}
	return fmt.Sprintf("%d:%02d", s/60, s%60)
}

// FormatLongDuration formats d as sacct and scontrol do: HH:MM:SS or D-HH:MM:SS.
func FormatLongDuration(d time.Duration) string {
	s := int64(max(0, d) / time.Second)
	clock := fmt.Sprintf("%02d:%02d:%02d", s/3600%24, s/60%60, s%60)
	if d >= day {
		return fmt.Sprintf("%d-%s", d/day, clock)
	}
	return clock
}

// ParseTime parses the formats of --begin and of sacct's --starttime, in the location of now. A time
// of day without a date is the next such time, or the time today if past is true.
func ParseTime(text string, now time.Time, past bool) (time.Time, error) {
	lower := strings.ToLower(text)
	midnight := time.Date(now.Year(), now.Month(), now.Day(), 0, 0, 0, 0, now.Location())
	if offset, ok := strings.CutPrefix(lower, "now"); ok {
		if d, ok := parseOffset(offset); ok {
			return now.Add(d), nil
		}
	}
	switch lower {
	case "today":
		return midnight, nil
	case "tomorrow":
		return midnight.AddDate(0, 0, 1), nil
	case "midnight":
		lower = "00:00"
	case "noon":
		lower = "12:00"
	case "fika":
		lower = "15:00"
	case "teatime":
		lower = "16:00"
	}
	for _, layout := range []string{TimeLayout, "2006-01-02T15:04", time.DateTime, time.DateOnly, "01/02/06-15:04:05", "01/02/06-15:04", "01/02/06", "010206"} {
		if t, err := time.ParseInLocation(layout, text, now.Location()); err == nil {
			return t, nil
		}
	}
	for _, layout := range []string{time.TimeOnly, "15:04", "3:04pm", "3:04 pm"} {
		if c, err := time.Parse(layout, lower); err == nil {
			t := time.Date(now.Year(), now.Month(), now.Day(), c.Hour(), c.Minute(), c.Second(), 0, now.Location())
			if !past && t.Before(now) {
				t = t.AddDate(0, 0, 1)
			}
			return t, nil
		}
	}
	return time.Time{}, fmt.Errorf("invalid time %q: use 2026-12-01T08:00, 16:00 or now+1hour", text)
}

// parseOffset parses the text after "now", such as +90 or -2days.
func parseOffset(text string) (time.Duration, bool) {
	if text == "" {
		return 0, true
	}
	number := strings.TrimRight(text, "abcdefghijklmnopqrstuvwxyz")
	n, err := strconv.ParseInt(number, 10, 32)
	if err != nil || number[0] != '+' && number[0] != '-' {
		return 0, false
	}
	for _, u := range []struct {
		name string
		size time.Duration
	}{{"seconds", time.Second}, {"minutes", time.Minute}, {"hours", time.Hour}, {"days", day}, {"weeks", 7 * day}} {
		if strings.HasPrefix(u.name, text[len(number):]) {
			return time.Duration(n) * u.size, time.Duration(max(n, -n)) <= 100*365*day/u.size
		}
	}
	return 0, false
}

// ParseMemory parses a size such as 500, 4G or 1GB, and returns MiB.
func ParseMemory(text string) (int64, error) {
	digits := strings.TrimRight(text, "KMGTBkmgtbi")
	n, err := strconv.ParseUint(digits, 10, 32)
	unit := strings.TrimSuffix(strings.TrimSuffix(strings.ToUpper(text[len(digits):]), "B"), "I")
	switch {
	case err != nil:
	case unit == "K":
		return int64(n+1023) >> 10, nil
	case unit == "" || unit == "M":
		return int64(n), nil
	case unit == "G":
		return int64(n) << 10, nil
	case unit == "T" && n < 1<<20:
		return int64(n) << 20, nil
	}
	return 0, fmt.Errorf("invalid memory size %q: use a whole number with K, M, G or T, such as 64G", text)
}

// FormatMemory formats MiB in the largest unit that divides it.
func FormatMemory(mib int64) string {
	switch {
	case mib == 0:
		return "0"
	case mib%(1<<20) == 0:
		return fmt.Sprintf("%dT", mib>>20)
	case mib%(1<<10) == 0:
		return fmt.Sprintf("%dG", mib>>10)
	}
	return fmt.Sprintf("%dM", mib)
}

package clibase

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode"

	pb "llmos/proto/llmos/v1"
	"llmos/server/jobspec"
)

// FormatDuration formats d with one or two units, such as 12s, 3m, 2h5m or 4d.
func FormatDuration(d time.Duration) string {
	d = max(d, 0)
	switch {
	case d < time.Minute:
		return fmt.Sprintf("%ds", int(d.Seconds()))
	case d < 10*time.Minute && int(d.Seconds())%60 > 0:
		return fmt.Sprintf("%dm%ds", int(d.Minutes()), int(d.Seconds())%60)
	case d < time.Hour:
		return fmt.Sprintf("%dm", int(d.Minutes()))
	case d < 10*time.Hour && int(d.Minutes())%60 > 0:
		return fmt.Sprintf("%dh%dm", int(d.Hours()), int(d.Minutes())%60)
	case d < 48*time.Hour:
		return fmt.Sprintf("%dh", int(d.Hours()))
	default:
		return fmt.Sprintf("%dd", int(d.Hours())/24)
	}
}

// SinceUnixMilli returns the time elapsed since the Unix timestamp ms, or 0 if ms is 0.
func (a *App) SinceUnixMilli(ms int64) time.Duration {
	if ms == 0 {
		return 0
	}
	return a.Now().Sub(time.UnixMilli(ms))
}

// FormatLocalTime formats a Unix millisecond timestamp in the local time zone. The date is omitted
// for today.
func (a *App) FormatLocalTime(ms int64) string {
	if ms == 0 {
		return "-"
	}
	t, now := time.UnixMilli(ms).In(a.Location), a.Now().In(a.Location)
	switch {
	case t.Year() == now.Year() && t.YearDay() == now.YearDay():
		return t.Format("15:04")
	case t.Year() == now.Year():
		return t.Format("Jan 2 15:04")
	}
	return t.Format("2006-01-02 15:04")
}

// FormatFutureTime formats a future time and the time remaining, such as "14:20 (in 12m)".
func (a *App) FormatFutureTime(ms int64) string {
	d := time.UnixMilli(ms).Sub(a.Now())
	if d < time.Minute {
		return "within a minute"
	}
	return fmt.Sprintf("%s (in %s)", a.FormatLocalTime(ms), FormatDuration(d))
}

// EnumDisplayName converts an enum name for display. For example, JOB_STATE_RUNNING becomes
// "running".
func EnumDisplayName(name, prefix string) string {
	return strings.ToLower(strings.TrimPrefix(name, prefix))
}

// IsOrAre returns "is" if n is 1, and otherwise "are".
func IsOrAre(n int) string {
	if n == 1 {
		return "is"
	}
	return "are"
}

// FormatCount formats a count as in a job file.
func FormatCount(n int64) string { return jobspec.FormatCount(n) }

// FormatByteRate formats bytes per second compactly, such as 0, 310, 1.5Ki or 42Mi.
func FormatByteRate(n int64) string {
	value, unit := float64(n), 0
	for value >= 1000 && unit < len(rateUnits)-1 {
		value, unit = value/1024, unit+1
	}
	if unit == 0 || value >= 9.95 {
		return fmt.Sprintf("%.0f%s", value, rateUnits[unit])
	}
	return fmt.Sprintf("%.1f%s", value, rateUnits[unit])
}

var rateUnits = []string{"", "Ki", "Mi", "Gi", "Ti"}

// FormatMeasuredSize formats a measured byte count in Mi or Gi. It returns "-" if there is no
// measurement.
func FormatMeasuredSize(n int64) string {
	switch {
	case n <= 0:
		return "-"
	case n >= 10<<30:
		return fmt.Sprintf("%.0fGi", float64(n)/(1<<30))
	case n >= 1<<30:
		return fmt.Sprintf("%.1fGi", float64(n)/(1<<30))
	}
	return fmt.Sprintf("%.0fMi", float64(n)/(1<<20))
}

// FormatMilli formats thousandths without trailing zeros. For example, 1500 becomes "1.5".
func FormatMilli(milli int64) string {
	return strconv.FormatFloat(float64(milli)/1000, 'f', -1, 64)
}

// FormatMetricValue formats v with about four significant digits.
func FormatMetricValue(v float64) string {
	switch {
	case v >= 1e9 || v <= -1e9:
		return strconv.FormatFloat(v, 'g', 4, 64)
	case v >= 1e6 || v <= -1e6:
		return strconv.FormatFloat(v/1e6, 'f', 2, 64) + "M"
	case v >= 10_000 || v <= -10_000:
		return strconv.FormatFloat(v/1000, 'f', 1, 64) + "k"
	case v >= 100 || v <= -100:
		return strconv.FormatFloat(v, 'f', 0, 64)
	}
	return strconv.FormatFloat(v, 'g', 4, 64)
}

// RenderGauge draws part/total as a bar of gaugeWidth columns.
func RenderGauge(part, total int64) string {
	done := 0
	if total > 0 {
		done = int(gaugeWidth * min(max(part, 0), total) / total)
	}
	return strings.Repeat("━", done) + strings.Repeat("─", gaugeWidth-done)
}

// gaugeWidth is the width in columns of a progress bar in a table.
const gaugeWidth = 8

// MaskDigits replaces numbers with "#", so that reasons that differ only in a counter compare
// equal.
func MaskDigits(s string) string { return strings.Join(strings.FieldsFunc(s, unicode.IsDigit), "#") }

// FormatRateLimit formats a rate limit, such as "60 requests, 100k tokens a minute".
func FormatRateLimit(l *pb.RateLimit) string {
	var parts []string
	if l.GetRequestsPerMin() > 0 {
		parts = append(parts, FormatCount(l.RequestsPerMin)+" requests")
	}
	if l.GetTokensPerMin() > 0 {
		parts = append(parts, FormatCount(l.TokensPerMin)+" tokens")
	}
	if len(parts) == 0 {
		return "-"
	}
	return strings.Join(parts, ", ") + " per minute"
}

// FormatLabels formats labels sorted by name, such as "rack=r7, zone=a".
func FormatLabels(labels map[string]string) string {
	var parts []string
	for _, name := range slices.Sorted(maps.Keys(labels)) {
		parts = append(parts, name+"="+labels[name])
	}
	return cmp.Or(strings.Join(parts, ", "), "-")
}

// SortedKeys returns the keys of m in ascending order.
func SortedKeys(m map[string]int) []string { return slices.Sorted(maps.Keys(m)) }

// FormatDateTime formats a Unix time in milliseconds in the user's time zone.
func (a *App) FormatDateTime(ms int64) string {
	return time.UnixMilli(ms).In(a.Location).Format(time.DateTime)
}

// Package humanize formats sizes, counts, lists and times for messages that users read.
package humanize

import (
	"fmt"
	"strconv"
	"strings"
	"time"
)

// CPUCount formats millicores as a number of CPUs, such as "1 CPU" or "2.5 CPUs".
func CPUCount(milli int64) string {
	if milli == 1000 {
		return "1 CPU"
	}
	return Thousandths(milli) + " CPUs"
}

// Thousandths formats milli/1000 without trailing zeros.
func Thousandths(milli int64) string {
	s := fmt.Sprintf("%d.%03d", milli/1000, milli%1000)
	return strings.TrimSuffix(strings.TrimRight(s, "0"), ".")
}

// PortCount formats a number of ports, such as "2 ports".
func PortCount(n int64) string { return Plural(n, "port") }

// Plural formats a count with a regular noun, such as "1 job", "2 jobs" or "2 switches".
// The plural ends in "es" if the noun ends in "ch", and in "s" otherwise.
func Plural[N int | int32 | int64](n N, noun string) string {
	if n == 1 {
		return "1 " + noun
	}
	suffix := "s"
	if strings.HasSuffix(noun, "ch") {
		suffix = "es"
	}
	return strconv.FormatInt(int64(n), 10) + " " + noun + suffix
}

// PluralForm returns singular if n is 1, and plural otherwise.
func PluralForm(n int, singular, plural string) string {
	if n == 1 {
		return singular
	}
	return plural
}

// JobCountWithVerb returns a phrase such as "1 job is" or "2 jobs are".
func JobCountWithVerb(n int) string { return AppendIsOrAre(Plural(int64(n), "job")) }

// CountIsFree returns a phrase such as "1 is free" or "2 are free".
func CountIsFree(n int64) string { return strconv.FormatInt(n, 10) + " " + IsOrAre(int(n)) + " free" }

// GPUCount formats a number of whole GPUs with an optional model, such as "2 H100 GPUs".
func GPUCount(n int64, model string) string {
	if model != "" {
		return Plural(n, model+" GPU")
	}
	return Plural(n, "GPU")
}

// TruncatedList joins up to limit names and counts the rest, as in "a, b and 3 more".
func TruncatedList(names []string, limit int) string {
	rest := 0
	if len(names) > limit {
		names, rest = names[:limit], len(names)-limit
	}
	s := strings.Join(names, ", ")
	if rest > 0 {
		s += fmt.Sprintf(" and %d more", rest)
	}
	return s
}

// TimeOfDay formats a Unix millisecond timestamp in UTC. It includes the date if the time is a day
// or more away from nowMS.
func TimeOfDay(ms, nowMS int64) string {
	const day = 24 * 60 * 60 * 1000
	at := time.UnixMilli(ms).UTC()
	if ms-nowMS >= day || nowMS-ms >= day {
		return at.Format("2006-01-02 15:04 UTC")
	}
	return at.Format("15:04 UTC")
}

// GPUCountWithVerb is like GPUCount but appends "is" or "are".
func GPUCountWithVerb(n int64, model string) string { return AppendIsOrAre(GPUCount(n, model)) }

// IsOrAre returns "is" if n is 1, and "are" otherwise.
func IsOrAre(n int) string { return PluralForm(n, "is", "are") }

// AppendIsOrAre appends "is" or "are" to a formatted count such as "2 jobs".
func AppendIsOrAre(amount string) string {
	if strings.HasPrefix(amount, "1 ") {
		return amount + " is"
	}
	return amount + " are"
}

// JoinWithAnd joins words in the form "a, b and c".
func JoinWithAnd(words []string) string {
	if len(words) < 2 {
		return strings.Join(words, "")
	}
	return strings.Join(words[:len(words)-1], ", ") + " and " + words[len(words)-1]
}

// Duration formats d without trailing zero units: "30m", not "30m0s".
func Duration(d time.Duration) string {
	text := d.String()
	if strings.HasSuffix(text, "m0s") {
		text = strings.TrimSuffix(text, "0s")
	}
	if strings.HasSuffix(text, "h0m") {
		text = strings.TrimSuffix(text, "0m")
	}
	return text
}

package jobspec

import (
	"math"
	"strconv"
	"strings"
	"time"

	"llmos/proto/util/humanize"
)

// unitSuffix is a unit suffix and its multiplier.
type unitSuffix struct {
	name       string
	multiplier int64
}

var byteUnits = []unitSuffix{
	{"", 1}, {"B", 1},
	{"K", 1e3}, {"KB", 1e3}, {"M", 1e6}, {"MB", 1e6}, {"G", 1e9}, {"GB", 1e9}, {"T", 1e12}, {"TB", 1e12},
	{"Ki", 1 << 10}, {"KiB", 1 << 10}, {"Mi", 1 << 20}, {"MiB", 1 << 20},
	{"Gi", 1 << 30}, {"GiB", 1 << 30}, {"Ti", 1 << 40}, {"TiB", 1 << 40},
}

// parseThousandths parses a decimal number with at most three decimal places and returns the exact
// number of thousandths.
func parseThousandths(text string) (int64, bool) {
	digits, negative := strings.CutPrefix(text, "-")
	whole, fraction, point := strings.Cut(digits, ".")
	if whole == "" && fraction == "" || point && fraction == "" || len(fraction) > 3 {
		return 0, false
	}
	for _, r := range whole + fraction {
		if r < '0' || r > '9' {
			return 0, false
		}
	}
	n, err := strconv.ParseInt("0"+whole+fraction+"000"[len(fraction):], 10, 64)
	if err != nil {
		return 0, false
	}
	if negative {
		n = -n
	}
	return n, true
}

// ParseCPU parses cores, such as 2 or 0.5, or millicores, such as 500m, and returns millicores.
// Like the other Parse functions, it returns errors as *fault.Error with a hint.
func ParseCPU(text string) (int64, error) {
	const hint = "use a number of cores, such as 2 or 0.5, or millicores, such as 500m"
	if milli, ok := strings.CutSuffix(text, "m"); ok {
		n, err := strconv.ParseInt(milli, 10, 64)
		if err != nil {
			return 0, invalidf("invalid CPU amount %s", quoteInput(text)).Hint(hint)
		}
		return requirePositive(n, text, hint)
	}
	n, ok := parseThousandths(text)
	if !ok {
		return 0, invalidf("invalid CPU amount %s", quoteInput(text)).Hint(hint)
	}
	return requirePositive(n, text, hint)
}

// ParseGPUShare parses a fraction of one GPU, such as 0.25, and returns thousandths from 1 to 999.
func ParseGPUShare(text string) (int64, error) {
	const hint = "use a number between 0 and 1 with at most three decimal places, such as 0.25"
	n, ok := parseThousandths(text)
	switch {
	case !ok:
		return 0, invalidf("invalid GPU share %s", quoteInput(text)).Hint(hint)
	case n == 1000:
		return 0, invalidf("a GPU share must be less than 1").Hint("to request a whole GPU, omit the share and set gpus to 1")
	case n <= 0 || n > 1000:
		return 0, invalidf("GPU share %s is out of range", text).Hint(hint)
	}
	return n, nil
}

// ParseBytes parses a size such as 512Mi, 4Gi or 10GB and returns bytes.
func ParseBytes(text string) (int64, error) {
	const hint = "use a number and a unit, such as 512Mi; K, M, G and T are powers of 1000, and Ki, Mi, Gi and Ti are powers of 1024"
	end := strings.LastIndexAny(text, "0123456789.") + 1
	number, suffix := text[:end], strings.TrimPrefix(text[end:], " ")
	n, ok := parseThousandths(number)
	if !ok {
		return 0, invalidf("invalid size %s", quoteInput(text)).Hint(hint)
	}
	for _, u := range byteUnits {
		if u.name != suffix {
			continue
		}
		if n > math.MaxInt64/u.multiplier {
			return 0, invalidf("size %s is too large", quoteInput(text)).Hint("use at most %s", humanize.CompactBytes(maxMemoryBytes))
		}
		return requirePositive(n*u.multiplier/1000, text, hint)
	}
	e := invalidf("invalid size %s: unknown unit %s", quoteInput(text), quoteInput(suffix))
	if suggestion := suggestByteUnit(suffix); suggestion != "" {
		return 0, e.Hint("did you mean %s%s?", number, suggestion)
	}
	return 0, e.Hint(hint)
}

// suggestByteUnit returns the valid unit for a misspelled suffix, such as GB for "GBs" or "gb". It
// returns "" if no unit matches.
func suggestByteUnit(suffix string) string {
	text := strings.ToLower(strings.TrimSpace(suffix))
	text = strings.TrimSuffix(strings.TrimSuffix(text, "s"), "yte")
	for _, u := range byteUnits {
		if u.name != "" && strings.ToLower(u.name) == text {
			return u.name
		}
	}
	return ""
}

// ParseCount parses a positive integer with an optional suffix, such as 600, 100k or 2M.
func ParseCount(text string) (int64, error) {
	const hint = "use an integer, such as 600, 100k or 2M"
	number, unit := text, int64(1)
	for suffix, times := range map[string]int64{"k": 1e3, "K": 1e3, "M": 1e6, "G": 1e9} { // unordered: at most one suffix matches
		if digits, is := strings.CutSuffix(text, suffix); is {
			number, unit = digits, times
		}
	}
	n, ok := parseThousandths(number)
	if !ok || n > math.MaxInt64/unit || n*unit%1000 != 0 {
		return 0, invalidf("invalid count %s", quoteInput(text)).Hint(hint)
	}
	return requirePositive(n*unit/1000, text, hint)
}

// FormatCount formats n compactly, such as 600, 100k or 1.5M.
func FormatCount(n int64) string {
	for _, u := range []unitSuffix{{"G", 1e9}, {"M", 1e6}, {"k", 1e3}} {
		if n >= u.multiplier {
			return strings.TrimSuffix(strconv.FormatFloat(float64(n)/float64(u.multiplier), 'f', 1, 64), ".0") + u.name
		}
	}
	return strconv.FormatInt(n, 10)
}

// ParseDuration parses a duration such as 30s, 5m, 1h30m or 2d and returns milliseconds.
func ParseDuration(text string) (int64, error) {
	const hint = "use a number and a unit (ms, s, m, h or d), such as 90s or 1h30m"
	if days, ok := strings.CutSuffix(text, "d"); ok {
		if n, err := strconv.ParseInt(days, 10, 32); err == nil {
			return requirePositive(n*24*3600*1000, text, hint)
		}
	}
	if n, ok := parseThousandths(text); ok && n != 0 {
		return 0, invalidf("duration %s has no unit", quoteInput(text)).Hint("for seconds, use %ss", text)
	}
	d, err := time.ParseDuration(text)
	if err != nil {
		return 0, invalidf("invalid duration %s", quoteInput(text)).Hint(hint)
	}
	if d > 0 && d < time.Millisecond {
		return 0, invalidf("duration %s is shorter than 1ms", quoteInput(text)).Hint(hint)
	}
	return requirePositive(d.Milliseconds(), text, hint)
}

// requirePositive rejects negative values and 0, because 0 means "unset" in a spec.
func requirePositive(n int64, text, hint string) (int64, error) {
	switch {
	case n < 0:
		return 0, invalidf("invalid value %s: must not be negative", text).Hint("%s", hint)
	case n == 0:
		return 0, invalidf("invalid value %s: must be greater than 0", text).Hint("omit the value, or %s", hint)
	}
	return n, nil
}

// FormatDuration formats milliseconds like time.Duration, but omits trailing zero units: 1m, 1h30m,
// 250ms.
func FormatDuration(ms int64) string {
	if ms > math.MaxInt64/int64(time.Millisecond) || ms < math.MinInt64/int64(time.Millisecond) {
		return strconv.FormatInt(ms, 10) + "ms"
	}
	return humanize.Duration(time.Duration(ms) * time.Millisecond)
}

// formatThousandths formats milli/1000 without trailing zeros: 1500 becomes "1.5".
func formatThousandths(milli int64) string {
	return strconv.FormatFloat(float64(milli)/1000, 'f', -1, 64)
}

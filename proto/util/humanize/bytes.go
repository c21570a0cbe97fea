package humanize

import (
	"math"
	"strconv"
	"strings"
)

// The formats in this file differ in units and rounding. Their output appears in JSON and in
// stored task reasons, so one format cannot replace another.

const (
	kib = 1 << 10
	mib = 1 << 20
	gib = 1 << 30
	tib = 1 << 40
)

// Bytes formats a size in the largest unit that fits, up to GiB, such as "512 bytes" or "1.5 GiB".
// Only GiB values have a decimal.
func Bytes(n int64) string {
	switch {
	case n >= gib && n%gib == 0:
		return strconv.FormatInt(n/gib, 10) + " GiB"
	case n >= gib:
		return strconv.FormatFloat(float64(n)/gib, 'f', 1, 64) + " GiB"
	case n >= mib:
		return strconv.FormatInt(n/mib, 10) + " MiB"
	case n >= kib:
		return strconv.FormatInt(n/kib, 10) + " KiB"
	}
	return strconv.FormatInt(n, 10) + " bytes"
}

// CompactBytes formats a size in the notation of job files, with at most one decimal, such as
// "512" or "1.5Gi".
func CompactBytes(n int64) string {
	switch {
	case n >= tib:
		return formatTenths(float64(n)/tib) + "Ti"
	case n >= gib:
		return formatTenths(float64(n)/gib) + "Gi"
	case n >= mib:
		return formatTenths(float64(n)/mib) + "Mi"
	case n >= kib:
		return formatTenths(float64(n)/kib) + "Ki"
	}
	return strconv.FormatInt(n, 10)
}

// WholeBytes formats a size rounded down to whole KiB, MiB or GiB. It uses GiB from 10 GiB upward.
func WholeBytes(n int64) string {
	switch {
	case n < mib:
		return strconv.FormatInt(n>>10, 10) + " KiB"
	case n < 10*gib:
		return strconv.FormatInt(n>>20, 10) + " MiB"
	}
	return strconv.FormatInt(n>>30, 10) + " GiB"
}

// LimitBytes formats a resource limit in MiB or GiB with at most one decimal. Ties round up.
func LimitBytes(n int64) string {
	value, unit := scaleToMiBOrGiB(n)
	return formatTenths(math.Round(value*10)/10) + " " + unit
}

// UsageBytes formats resource usage in MiB or GiB with at most one decimal. Ties round to even.
func UsageBytes(n int64) string {
	value, unit := scaleToMiBOrGiB(n)
	return formatTenths(value) + " " + unit
}

func scaleToMiBOrGiB(n int64) (value float64, unit string) {
	if n >= gib {
		return float64(n) / gib, "GiB"
	}
	return float64(n) / mib, "MiB"
}

// formatTenths formats value with one decimal and omits a trailing ".0".
func formatTenths(value float64) string {
	return strings.TrimSuffix(strconv.FormatFloat(value, 'f', 1, 64), ".0")
}

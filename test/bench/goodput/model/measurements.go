package model

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
)

// Names of the setups in which failures are measured.
const (
	Release = "release" // an earlier binary, with no fault-tolerance settings
	Restart = "restart" // the current binary, with hung_after, in-memory checkpoints and lease: act
	Replace = "replace" // as Restart, but only lost ranks are replaced
	Spare   = "spare"   // as Replace, with one spare
)

// The state sizes, in MiB, and the job's hung_after, in seconds, with which the measurements are
// taken.
const (
	SmallState = 64
	LargeState = 1024
	HungAfter  = 10
)

// Copy is the value of Measurement.Failure for the replication time, which runs from a checkpoint
// until a second host has a copy.
const Copy = "none: a copy"

// Measurement is the downtime of a training job after one kind of failure.
type Measurement struct {
	Setup, Failure string
	StateMiB       int
	Seconds        float64
	Method         string
}

// Measurements is a sorted list with at most one entry per setup, state size and failure.
type Measurements []Measurement

const measurementsHeader = `# What the simulated part of make bench-goodput knows of llmos. The real part writes it: make bench-goodput WRITE=1.
# setup | failure | MiB of state | seconds from the failure to the next step | how that was measured
`

// ParseMeasurements parses the format that Measurements.String produces.
func ParseMeasurements(text string) (parts Measurements, err error) {
	for n, line := range strings.Split(text, "\n") {
		if line == "" || line[0] == '#' {
			continue
		}
		f := strings.SplitN(line, " | ", 5)
		if len(f) < 5 || f[4] == "" {
			return nil, fmt.Errorf("line %d: a part is written as setup | failure | MiB | seconds | how it was measured", n+1)
		}
		p := Measurement{Setup: f[0], Failure: f[1], Method: f[4]}
		if p.StateMiB, err = strconv.Atoi(f[2]); err != nil {
			return nil, fmt.Errorf("line %d: %q is no number of MiB", n+1, f[2])
		}
		if p.Seconds, err = strconv.ParseFloat(f[3], 64); err != nil || !(p.Seconds >= 0) || math.IsInf(p.Seconds, 0) {
			return nil, fmt.Errorf("line %d: %q is no number of seconds", n+1, f[3])
		}
		parts = parts.With(p)
	}
	return parts, nil
}

func (m Measurements) String() string {
	text := measurementsHeader
	for _, p := range m {
		text += fmt.Sprintf("%s | %s | %d | %.2f | %s\n", p.Setup, p.Failure, p.StateMiB, p.Seconds, p.Method)
	}
	return text
}

func compare(a, b Measurement) int {
	return cmp.Or(cmp.Compare(a.Setup, b.Setup), cmp.Compare(a.StateMiB, b.StateMiB), cmp.Compare(a.Failure, b.Failure))
}

// With returns a copy of the list that contains p. An earlier measurement of the same case is
// replaced.
func (m Measurements) With(p Measurement) Measurements {
	next := slices.DeleteFunc(slices.Clone(m), func(old Measurement) bool { return compare(old, p) == 0 })
	next = append(next, p)
	slices.SortFunc(next, compare)
	return next
}

// measurementLookup looks up measurements and records which ones were used.
type measurementLookup struct {
	parts   Measurements
	used    Measurements
	missing string // the first requested case that has no measurement
}

func (l *measurementLookup) seconds(setup, failure string, stateMiB int) float64 {
	i, found := slices.BinarySearchFunc(l.parts, Measurement{Setup: setup, Failure: failure, StateMiB: stateMiB}, compare)
	if !found {
		l.missing = cmp.Or(l.missing, fmt.Sprintf("%q with %d MiB in the setup %s", failure, stateMiB, setup))
		return 0
	}
	l.used = l.used.With(l.parts[i])
	return l.parts[i].Seconds
}

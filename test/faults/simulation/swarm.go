package simulation

import (
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"
)

// This file selects the features and the events of a seed. Each choice depends only on the seed and
// on a name, so the other choices stay the same when a run omits a step.

// hash returns a number that depends only on the seed and the name.
func (w *World) hash(name string) uint64 {
	sum := sha256.Sum256(fmt.Append(nil, w.Seed, " ", name))
	return binary.BigEndian.Uint64(sum[:])
}

// takeStep reports whether this run includes a step, and records the step if so.
func (w *World) takeStep(name string) bool {
	if w.onlySteps != nil && !w.onlySteps[name] {
		return false
	}
	w.steps = append(w.steps, name)
	return true
}

// Setting returns the seed's choice for a name.
func Setting[T any](w *World, name string, choices ...T) T {
	return choices[w.hash(name)%uint64(len(choices))]
}

// enabledPercent returns the probability with which the seed enables each feature.
func (w *World) enabledPercent() uint64 { return Setting[uint64](w, "enabled-percent", 30, 50, 70, 90) }

func (w *World) selects(name string) bool { return w.hash(name)%100 < w.enabledPercent() }

// Enabled reports whether the seed uses a feature.
func (w *World) Enabled(feature string) bool {
	enabled, known := w.features[feature]
	if !known {
		enabled = w.selects(feature) && w.takeStep(feature)
		w.features[feature] = enabled
	}
	return enabled
}

// An EventKind is something that a user, an operator or a fault does at random times.
type EventKind struct {
	Name string
	// Every is the mean interval in a seed that enables all kinds. Fewer kinds occur more often.
	Every time.Duration
	Until time.Duration
	// Grid rounds the times down, so that kinds with the same grid often coincide. It may be zero.
	Grid time.Duration
	Do   func()
}

type event struct {
	at   time.Duration
	name string
	do   func()
}

// A Schedule has the remaining events of a seed.
type Schedule struct {
	w      *World
	events []event // sorted by time
}

// NewSchedule returns random events of the kinds that the seed enables.
func NewSchedule(w *World, kinds []EventKind) *Schedule {
	s := &Schedule{w: w}
	for _, kind := range kinds {
		if w.selects(kind.Name) {
			s.addEvents(kind)
		}
	}
	slices.SortStableFunc(s.events, func(a, b event) int { return cmp.Compare(a.at, b.at) })
	return s
}

func (s *Schedule) addEvents(kind EventKind) {
	random := rand.New(rand.NewPCG(s.w.hash(kind.Name), 0))
	mean := float64(kind.Every) * float64(s.w.enabledPercent()) / 100
	gap := func() time.Duration { return time.Duration(random.ExpFloat64() * mean) }
	for at := gap(); at < kind.Until; at += gap() {
		name := fmt.Sprintf("%s@%.3f", kind.Name, at.Seconds())
		s.events = append(s.events, event{at: at.Truncate(kind.Grid), name: name, do: kind.Do})
	}
}

// RunDue executes the events whose time has come. Each event and each tick get their own random numbers.
func (s *Schedule) RunDue() {
	w := s.w
	for len(s.events) > 0 && s.events[0].at <= w.Now() {
		e := s.events[0]
		s.events = s.events[1:]
		if w.takeStep(e.name) {
			w.source.Seed(w.hash(e.name), 0)
			e.do()
		}
	}
	w.source.Seed(uint64(w.Seed), uint64(w.Now()))
}

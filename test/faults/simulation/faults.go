package simulation

import (
	"slices"
	"time"
)

// ActiveFaults heals faults after random durations. The zero value has no faults.
type ActiveFaults struct{ faults []activeFault }

type activeFault struct {
	name  string
	until time.Duration
	heal  func()
}

// Add records a fault. heal is nil for a fault that needs no repair.
func (a *ActiveFaults) Add(w *World, name string, heal func()) {
	if heal == nil {
		return
	}
	limit := Pick(w, 3*time.Second, 20*time.Second, 2*time.Minute)
	a.faults = append(a.faults, activeFault{name, w.Now() + time.Duration(w.Rand.Int64N(int64(limit))), heal})
}

// HealDue heals the faults whose time has passed.
func (a *ActiveFaults) HealDue(w *World) {
	a.faults = slices.DeleteFunc(a.faults, func(f activeFault) bool {
		isDue := w.Now() >= f.until
		if isDue {
			w.Logf("heal %s", f.name)
			f.heal()
		}
		return isDue
	})
}

// HealAll heals every fault.
func (a *ActiveFaults) HealAll(w *World) {
	w.Logf("heal all")
	for _, f := range a.faults {
		f.heal()
	}
	a.faults = nil
}

package state

import pb "llmos/proto/llmos/v1"

// Limits on the adapter names of one service. The state machine checks these limits, so they must
// never change.
const (
	MaxAdapterNames          = 2048
	MaxAdapterNameBytes      = 512
	maxTotalAdapterNameBytes = 64 << 10 // all names together
)

// AdapterNameUsage counts adapter names against the limits of one service.
type AdapterNameUsage struct{ Names, Bytes int }

// Fits reports whether name can be added within the limits.
func (u AdapterNameUsage) Fits(name string) bool {
	return name != "" && len(name) <= MaxAdapterNameBytes && u.Names < MaxAdapterNames && u.Bytes+len(name) <= maxTotalAdapterNameBytes
}

// Add counts name if it fits, and reports whether it did.
func (u *AdapterNameUsage) Add(name string) bool {
	if !u.Fits(name) {
		return false
	}
	u.Names, u.Bytes = u.Names+1, u.Bytes+len(name)
	return true
}

// AdapterNamesAfter returns a service's adapter names after the change c, and reports whether they
// differ from names. It skips the additions that exceed the limits.
func AdapterNamesAfter(names []*pb.AdapterName, c *pb.ChangeAdapterNames, nowMS int64) (next []*pb.AdapterName, changed bool) {
	var usage AdapterNameUsage
	skip := map[string]bool{}
	for _, name := range c.Remove {
		skip[name] = true
	}
	for _, n := range names {
		if !skip[n.Name] && usage.Add(n.Name) {
			next, skip[n.Name] = append(next, n), true
		}
	}
	changed = len(next) < len(names)
	for _, name := range c.Add {
		if !skip[name] && usage.Add(name) {
			next, skip[name], changed = append(next, &pb.AdapterName{Name: name, RecordedMs: nowMS}), true, true
		}
	}
	return next, changed
}

package gateway

import (
	"iter"
	"maps"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

// This file compares the adapters that the gateway observes with the adapter names in the routes. The
// gateway reports the differences, and the leader records them in the replicated state.

const (
	// adapterNameRetention is how long a service keeps the name of an adapter that its replicas no longer
	// list. A team can load the adapter again after a replica has restarted.
	adapterNameRetention = 5 * time.Minute
	// maxAdapterReportBytes is the size after which a report takes no further changes.
	maxAdapterReportBytes = 1 << 20
)

// observedAdapterNames iterates over the model names for which adapterForModel returns an adapter. The
// plain names come first, so that they take precedence at the service's limits. A name can repeat.
func (w *route) observedAdapterNames() iter.Seq[string] {
	return func(yield func(string) bool) {
		names, list := slices.Clone(w.Adapters), w.svc.models.combined.Load()
		if list != nil {
			names = append(names, slices.Sorted(maps.Keys(list.adapters))...)
		}
		for _, name := range names {
			if !yield(name) {
				return
			}
		}
		for _, name := range names {
			m, _ := list.adapter(name)
			if !w.qualifiesAdapter(m) {
				continue
			}
			for _, base := range append(slices.Clip(w.Models), m.Parent) {
				if base != "" && len(base)+len(name) < state.MaxAdapterNameBytes && !yield(base+":"+name) {
					return
				}
			}
		}
	}
}

// unrecordedAdapterNames returns the observed names that the route lacks, up to the service's limits.
func (w *route) unrecordedAdapterNames() (names []string) {
	usage, seen := w.adapterUsage, map[string]bool{}
	for name := range w.observedAdapterNames() {
		if _, recorded := w.recordedMS[name]; !recorded && !seen[name] && usage.Add(name) {
			names, seen[name] = append(names, name), true
		}
		if usage.Names == state.MaxAdapterNames {
			break
		}
	}
	return names
}

// expiredAdapterNames returns the recorded names that have selected no adapter for
// adapterNameRetention. The time starts again whenever the service's adapters are unknown.
func (w *route) expiredAdapterNames(now time.Time) (names []string) {
	before := w.svc.models.missingSince
	w.svc.models.missingSince = nil
	if len(w.AdapterNames) == 0 || !w.svc.hasCurrentModelLists() {
		return nil
	}
	w.svc.models.missingSince = map[string]time.Time{}
	for _, a := range w.AdapterNames {
		if w.adapterForModel(a.Name) != "" {
			continue
		}
		since, ok := before[a.Name]
		if !ok {
			since = now
		}
		if w.svc.models.missingSince[a.Name] = since; now.Sub(since) >= adapterNameRetention {
			names = append(names, a.Name)
		}
	}
	return names
}

// hasCurrentModelLists reports whether the service has ready replicas, and the last fetch showed the
// adapters of each one.
func (s *service) hasCurrentModelLists() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, e := range s.route.GetEndpoints() {
		if r := s.replicas[e.JobId]; r != nil && e.Ready && !e.Retires {
			if m := r.models; m.list == nil && !m.notAnEngine || m.list != nil && m.failures > 0 {
				return false
			}
		}
	}
	return s.readyReplicas > 0
}

// reportNewAdapters triggers a traffic report if the service has an adapter name to record.
func (g *Gateway) reportNewAdapters(w *route) {
	if len(w.unrecordedAdapterNames()) > 0 {
		wake(g.reporter.adapterTrigger)
	}
}

// adapterChanges returns the changes for the next traffic report. If the changes exceed the size of a
// report, the smallest go first, so that large changes cannot displace those of other services.
func (t *routingTable) adapterChanges(now time.Time) (changes []*pb.ChangeAdapterNames) {
	if !t.recordsAdapters {
		return nil
	}
	sizes := map[string]int{}
	for _, w := range t.routes {
		if c := (&pb.ChangeAdapterNames{JobId: w.JobId, Add: w.unrecordedAdapterNames(), Remove: w.expiredAdapterNames(now)}); len(c.Add)+len(c.Remove) > 0 {
			changes, sizes[w.JobId] = append(changes, c), proto.Size(c)
		}
	}
	slices.SortStableFunc(changes, func(a, b *pb.ChangeAdapterNames) int { return sizes[a.JobId] - sizes[b.JobId] })
	total := 0
	for i, c := range changes {
		if total += sizes[c.JobId]; total > maxAdapterReportBytes {
			return changes[:i]
		}
	}
	return changes
}

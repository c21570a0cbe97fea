package server

import (
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"llmos/transport/datadir"
)

// The roster is a file in the data directory with data that neither Raft nor gossip keeps: the
// names of unreachable servers, the IDs of permanently removed servers, and the servers that
// recently left the Raft configuration. The IDs prevent gossip from bringing a removed server back.
//
// The roster is outside the replicated state and works at every state version, because a dead
// server may have to be removed to unblock an upgrade. Each server has its own roster. The leader
// merges the rosters, so one server that recorded a removal is enough.

const (
	rosterFile        = "roster.json"
	maxRosterNames    = 256 // maximum number of stored server names
	maxRemovedServers = 1024
	maxDepartures     = 64
	// departureMemory is how long a name or an address can still refer to a server that has left the
	// Raft configuration.
	departureMemory = 24 * time.Hour
)

type rosterData struct {
	Names   map[string]string `json:"names,omitempty"`   // by server ID
	Removed []string          `json:"removed,omitempty"` // server IDs, oldest first
	Former  string            `json:"former,omitempty"`  // this server's ID before it rejoined under a new ID

	Departures []departure `json:"departures,omitempty"` // oldest first
}

// departure describes a server that has left the Raft configuration.
type departure struct {
	ID   string    `json:"id"`
	Addr string    `json:"addr"`
	Name string    `json:"name,omitempty"`
	Time time.Time `json:"time"`
}

// serverRoster is one server's roster. It is safe for concurrent use.
type serverRoster struct {
	dir *datadir.Dir

	mu   sync.Mutex
	data rosterData
}

// loadRoster reads the roster from a data directory. A missing file yields an empty roster.
func loadRoster(dir *datadir.Dir) (*serverRoster, error) {
	r := &serverRoster{dir: dir}
	if _, err := datadir.ReadJSON(dir.Path(rosterFile), &r.data); err != nil {
		return nil, datadir.CorruptError(dir.Path(), rosterFile, err)
	}
	return r, nil
}

// update calls f on a copy of the roster and saves the copy if f returns true. If the write fails,
// the roster is unchanged.
func (r *serverRoster) update(f func(*rosterData) bool) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	next := rosterData{Names: maps.Clone(r.data.Names), Removed: slices.Clone(r.data.Removed), Former: r.data.Former, Departures: slices.Clone(r.data.Departures)}
	if !f(&next) {
		return nil
	}
	if err := r.dir.WriteJSON(rosterFile, next); err != nil {
		return err
	}
	r.data = next
	return nil
}

// SetName records the name of a server.
func (r *serverRoster) SetName(id, name string) error {
	return r.update(func(s *rosterData) bool {
		if s.Names[id] == name || name == "" || s.Names[id] == "" && len(s.Names) >= maxRosterNames {
			return false
		}
		if s.Names == nil {
			s.Names = map[string]string{}
		}
		s.Names[id] = name
		return true
	})
}

// Name returns the name of a server, or "" if unknown.
func (r *serverRoster) Name(id string) string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.data.Names[id]
}

// MarkRemoved records that the servers were permanently removed. ids must be ordered oldest first.
// A full roster drops its oldest IDs.
func (r *serverRoster) MarkRemoved(ids ...string) error {
	return r.update(func(s *rosterData) bool {
		if len(s.Removed) >= maxRemovedServers {
			// Another server's list can start with IDs that this roster has already dropped. Adding
			// those IDs again would push out newer IDs on every merge.
			firstKnown := slices.IndexFunc(ids, func(id string) bool { return slices.Contains(s.Removed, id) })
			ids = ids[max(firstKnown, 0):]
		}
		before := len(s.Removed)
		for _, id := range ids {
			if !slices.Contains(s.Removed, id) {
				s.Removed = append(s.Removed, id)
				delete(s.Names, id)
			}
		}
		added := len(s.Removed) > before
		s.Removed = s.Removed[max(len(s.Removed)-maxRemovedServers, 0):]
		return added
	})
}

// RemovedIDs returns the IDs of permanently removed servers.
func (r *serverRoster) RemovedIDs() []string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Clone(r.data.Removed)
}

// IsRemoved reports whether a server was permanently removed.
func (r *serverRoster) IsRemoved(id string) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Contains(r.data.Removed, id)
}

// SetFormerID records the ID that this server had before rejoining under a new ID.
func (r *serverRoster) SetFormerID(former string) error {
	return r.update(func(s *rosterData) bool { s.Former = former; return true })
}

// FormerID returns the ID that this server had before rejoining, or "" if the server has never
// rejoined.
func (r *serverRoster) FormerID() string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.data.Former
}

// FindServerIDs returns the server whose ID or address equals name, or else all servers with that
// name, ignoring case. addrs maps member IDs to addresses.
func (r *serverRoster) FindServerIDs(name string, addrs map[string]string) []string {
	var named []string
	for _, id := range slices.Sorted(maps.Keys(addrs)) {
		if id == name || addrs[id] == name {
			return []string{id}
		}
		if strings.EqualFold(r.Name(id), name) {
			named = append(named, id)
		}
	}
	return named
}

// RecordDeparture records that a server has left the Raft configuration.
func (r *serverRoster) RecordDeparture(id, addr string, now time.Time) error {
	return r.update(func(s *rosterData) bool {
		s.Departures = append(s.Departures, departure{ID: id, Addr: addr, Name: s.Names[id], Time: now})
		s.Departures = s.Departures[max(len(s.Departures)-maxDepartures, 0):]
		return true
	})
}

// FindDepartedID returns the server with the given ID, address or name that left the Raft
// configuration most recently within departureMemory, or "" if there is no such server. addrs maps
// member IDs to addresses.
func (r *serverRoster) FindDepartedID(name string, addrs map[string]string, now time.Time) string {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, d := range slices.Backward(r.data.Departures) {
		_, returned := addrs[d.ID]
		if !returned && now.Sub(d.Time) < departureMemory && (d.ID == name || d.Addr == name || d.Name != "" && strings.EqualFold(d.Name, name)) {
			return d.ID
		}
	}
	return ""
}

package tasknet

import (
	"context"
	"sync"
	"time"
)

// maxHostAge is how long tasks share one description of the host.
const maxHostAge = time.Second

// Monitor caches the description of this host's network. It is safe for concurrent use.
type Monitor struct {
	Config Config // must not change after the first call

	mu   sync.Mutex
	host Host
	read time.Time
}

// Host returns a recent description. If the host's addresses cannot be read or the agent's name cannot be
// resolved, the earlier values stay.
func (m *Monitor) Host() Host {
	m.mu.Lock()
	defer m.mu.Unlock()
	if time.Since(m.read) < maxHostAge {
		return m.host
	}
	host, err := ReadHost(context.Background(), m.Config)
	if err != nil {
		host.Addresses, host.Uplink = m.host.Addresses, m.host.Uplink
	}
	if !host.AgentIP.IsValid() {
		host.AgentIP = m.host.AgentIP
	}
	m.host, m.read = host, time.Now()
	return host
}

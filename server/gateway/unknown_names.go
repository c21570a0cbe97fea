package gateway

import (
	"sync"
	"time"

	"llmos/proto/limits"
)

const (
	// routePropagationTimeout is how long a request waits for an unknown model, service or API key
	// to appear in the routes. A new key or service is acknowledged to the user on commit, and
	// reaches the gateways of other servers slightly later.
	routePropagationTimeout = time.Second

	maxNegativeCacheEntries = 4096 // per routing table
)

// negativeCache holds the names that were still unknown after routePropagationTimeout. Later
// requests for these names fail without waiting.
type negativeCache struct {
	mu    sync.Mutex
	names map[string]struct{}
}

func (c *negativeCache) has(name string) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	_, has := c.names[name]
	return has
}

func (c *negativeCache) add(name string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.names) >= maxNegativeCacheEntries {
		return
	}
	if c.names == nil {
		c.names = map[string]struct{}{}
	}
	c.names[name] = struct{}{}
}

// lookupOrWaitForRoutes calls lookup on t, and then on each newer routing table that arrives within
// routePropagationTimeout. It returns nil if no table contains name. A name longer than
// limits.IDBytes cannot exist and causes no wait.
func lookupOrWaitForRoutes[T any](g *Gateway, t *routingTable, name string, lookup func(*routingTable) *T) *T {
	if found := lookup(t); found != nil || len(name) > limits.IDBytes || t.missing.has(name) {
		return found
	}
	wait := time.NewTimer(routePropagationTimeout)
	defer wait.Stop()
	for {
		select {
		case <-t.replaced:
			t = g.table.Load()
			if found := lookup(t); found != nil {
				return found
			}
		case <-wait.C:
			t.missing.add(name)
			return nil
		}
	}
}

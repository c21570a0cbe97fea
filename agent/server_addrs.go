package agent

import (
	"log/slog"
	"math/rand/v2"
	"slices"
	"sync"

	pb "llmos/proto/llmos/v1"
	"llmos/transport/datadir"
	"llmos/transport/gossip"
)

const (
	maxSavedAddrs = 32 // limit on the server addresses saved to disk
)

// serverAddrBook tracks candidate server addresses: the last known leader, the servers in the last
// welcome message (saved to disk), the servers found by gossip or named by another member, and
// Config.Join. It is safe for concurrent use.
type serverAddrBook struct {
	joinAddrs   []string
	gossipAddrs func() []string // may be nil
	save        func([]string) error
	log         *slog.Logger

	mu         sync.Mutex
	leader     string
	saved      []string
	referred   []string // from the last FindServers response
	saveFailed bool     // the last write of saved to disk failed
}

// newServerAddrBook returns an address book that includes the addresses saved by the previous agent
// process.
func newServerAddrBook(cfg Config, h *dataDir, g *gossip.Gossip) *serverAddrBook {
	return &serverAddrBook{joinAddrs: cfg.Join, gossipAddrs: gossipServerAddrs(gossipMemberLister(g)), log: cfg.Log, saved: h.loadServerAddrs(cfg.Log),
		save: func(addrs []string) error { return h.WriteJSON(serversFile, addrs) }}
}

func (d *dataDir) loadServerAddrs(log *slog.Logger) (stored []string) {
	if _, err := datadir.ReadJSON(d.Path(serversFile), &stored); err != nil {
		log.Warn("failed to read the saved server addresses; using only the addresses in --join", "error", err)
	}
	return stored
}

// knownServerAddrs returns the addresses in cfg.Join followed by the saved server addresses.
func (d *dataDir) knownServerAddrs(cfg Config) []string {
	return slices.Concat(cfg.Join, d.loadServerAddrs(cfg.Log))
}

// gossipServerAddrs returns a function that lists the addresses of the gossip members that are
// servers.
func gossipServerAddrs(members func() []gossip.Member) func() []string {
	return func() (addrs []string) {
		for _, m := range members() {
			if m.Meta.Role == pb.MemberRole_MEMBER_ROLE_SERVER {
				addrs = append(addrs, m.Meta.Addr)
			}
		}
		return addrs
	}
}

// candidates returns every known address once. The leader is first. The rest are shuffled to spread
// the load of many agents across the servers.
func (b *serverAddrBook) candidates() []string { return b.serversWith(b.joinAddrs) }

// servers is like candidates, but omits Config.Join, which can also name agents.
func (b *serverAddrBook) servers() []string { return b.serversWith(nil) }

func (b *serverAddrBook) serversWith(extra []string) []string {
	var gossiped []string
	if b.gossipAddrs != nil {
		gossiped = b.gossipAddrs()
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	var rest []string
	for _, list := range [][]string{b.saved, b.referred, extra, gossiped} {
		for _, addr := range list {
			if addr != "" && addr != b.leader && !slices.Contains(rest, addr) {
				rest = append(rest, addr)
			}
		}
	}
	rand.Shuffle(len(rest), func(i, k int) { rest[i], rest[k] = rest[k], rest[i] })
	if b.leader != "" {
		rest = append([]string{b.leader}, rest...)
	}
	return rest
}

// setLeader records the leader's address. An empty addr clears it.
func (b *serverAddrBook) setLeader(addr string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.leader = addr
}

// setReferred records the server addresses that another member provided. They are not saved to
// disk, because no server has confirmed them.
func (b *serverAddrBook) setReferred(addrs []string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.referred = addrs
}

// saveServerAddrs saves the server addresses from a welcome message. If the write fails, the
// addresses remain candidates and the next call retries the write.
func (b *serverAddrBook) saveServerAddrs(addrs []string) {
	if len(addrs) == 0 {
		return
	}
	addrs = slices.Clone(addrs[:min(len(addrs), maxSavedAddrs)])
	slices.Sort(addrs)
	b.mu.Lock()
	onDisk := slices.Equal(addrs, b.saved) && !b.saveFailed
	b.saved, b.referred = addrs, nil
	b.mu.Unlock()
	if onDisk {
		return
	}
	err := b.save(addrs)
	b.mu.Lock()
	b.saveFailed = err != nil
	b.mu.Unlock()
	if err != nil {
		b.log.Warn("failed to save the server addresses", "error", err)
	}
}

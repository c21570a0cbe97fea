// Package advertise determines the address at which other members reach this server or agent. It
// also detects when the address must change, for example after a new DHCP lease, when an address is
// assigned after startup, or when the first choice was wrong.
package advertise

import (
	"context"
	"net"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"
	"unicode"

	"llmos/transport/datadir"
)

const (
	addressFile        = "address.json" // stores the address advertised at the last server contact
	routeLookupTimeout = 2 * time.Second
	maxRouteLookups    = 32 // limit on the number of servers whose route is looked up
	// defaultRouteProbeIPv4 and defaultRouteProbeIPv6 are documentation addresses used to look up
	// the default route. No packets are sent.
	defaultRouteProbeIPv4 = "192.0.2.1:7300"
	defaultRouteProbeIPv6 = "[2001:db8::1]:1"
)

// AddrTracker tracks the address that a member advertises. It is safe for concurrent use.
type AddrTracker struct {
	dir            *datadir.Dir
	configuredHost string // from --advertise or --listen; empty means auto-detect
	configuredPort string // from --advertise; empty means the listening port

	mu                     sync.Mutex
	current, lastConfirmed netip.Addr
}

// addressRecord is the content of addressFile.
type addressRecord struct {
	Host string `json:"host"`
}

// NewAddrTracker returns a tracker for the member that owns dir. A host set in advertise (HOST or
// HOST:PORT) or listen always takes precedence. Otherwise the address is detected from the routes
// to servers (HOST:PORT).
func NewAddrTracker(dir *datadir.Dir, advertise, listen string, servers []string) *AddrTracker {
	w := &AddrTracker{dir: dir}
	if w.configuredHost, w.configuredPort = configuredHostPort(advertise, listen); w.configuredHost != "" {
		return w
	}
	var saved addressRecord
	// If the file is missing or unreadable, the address is detected again.
	if found, err := datadir.ReadJSON(dir.Path(addressFile), &saved); found && err == nil {
		w.lastConfirmed, _ = netip.ParseAddr(saved.Host)
	}
	w.current = detectAddr(w.lastConfirmed, servers)
	return w
}

// configuredHostPort returns the host and port set by the flags. An empty host means auto-detect,
// and an empty port means the listening port.
func configuredHostPort(advertise, listen string) (host, port string) {
	host, port, err := net.SplitHostPort(advertise)
	if err != nil {
		host, port = advertise, ""
	}
	if port == "0" {
		port = ""
	}
	if host == "" {
		host, _, _ = net.SplitHostPort(listen)
	}
	if ip, err := netip.ParseAddr(host); err == nil && ip.IsUnspecified() {
		host = ""
	}
	return host, port
}

func detectAddr(last netip.Addr, servers []string) netip.Addr {
	var sources []netip.Addr
	for _, s := range servers[:min(len(servers), maxRouteLookups)] {
		sources = append(sources, SourceAddrFor(s))
	}
	return chooseAddr(last, localAddrs(), sources)
}

// DetectHost returns the host to advertise for a member that has no data directory yet.
func DetectHost(advertise, listen string, servers []string) string {
	if host, _ := configuredHostPort(advertise, listen); host != "" {
		return host
	}
	return detectAddr(netip.Addr{}, servers).String()
}

// Addr returns the advertised HOST:PORT. port is the listening port, which is used unless
// --advertise sets a port.
func (t *AddrTracker) Addr(port int) string {
	t.mu.Lock()
	defer t.mu.Unlock()
	host, number := t.configuredHost, t.configuredPort
	if host == "" {
		host = t.current.String()
	}
	if number == "" {
		number = strconv.Itoa(port)
	}
	return net.JoinHostPort(host, number)
}

// ObserveServerContact records that the server at HOST:PORT has responded, and reports whether the
// advertised address must change. If so, the member must restart, and NewAddrTracker then selects
// the new address.
func (t *AddrTracker) ObserveServerContact(server string) (moved bool) {
	if t.configuredHost != "" {
		return false
	}
	return t.observeSourceAddr(SourceAddrFor(server))
}

// CheckAddrLost reports whether the advertised address must change because the host now has a
// different address, for example after a new DHCP lease. If so, the member must restart.
func (t *AddrTracker) CheckAddrLost(servers []string) bool {
	if t.configuredHost != "" {
		return false
	}
	t.mu.Lock()
	last := t.lastConfirmed
	t.mu.Unlock()
	next := detectAddr(last, servers)
	return !next.IsLoopback() && t.observeSourceAddr(next)
}

func (t *AddrTracker) observeSourceAddr(source netip.Addr) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	moved := shouldChangeAddr(t.current, t.lastConfirmed, localAddrs(), source)
	if confirmed := moved || source == t.current; confirmed && source != t.lastConfirmed {
		t.lastConfirmed = source
		// If the write fails, the address is detected again at the next start.
		_ = t.dir.WriteJSON(addressFile, addressRecord{source.String()})
	}
	return moved
}

// SourceAddrFor returns the local address of the route to server (HOST:PORT), or the zero value if
// there is no route. No packets are sent to the server.
func SourceAddrFor(server string) netip.Addr {
	ctx, cancel := context.WithTimeout(context.Background(), routeLookupTimeout)
	defer cancel()
	conn, err := (&net.Dialer{}).DialContext(ctx, "udp", server)
	if err != nil {
		return netip.Addr{}
	}
	defer conn.Close()
	local, err := netip.ParseAddrPort(conn.LocalAddr().String())
	if err != nil {
		return netip.Addr{}
	}
	return local.Addr().Unmap().WithZone("")
}

// localAddrs returns this host's addresses in the order of rankInterfaceAddrs.
func localAddrs() []netip.Addr {
	interfaces, err := net.Interfaces()
	if err != nil {
		return nil
	}
	var all []NetworkInterface
	for _, iface := range interfaces {
		i := NetworkInterface{Name: iface.Name, Running: iface.Flags&net.FlagRunning != 0}
		addrs, err := iface.Addrs()
		if err != nil {
			continue
		}
		for _, a := range addrs {
			if p, err := netip.ParsePrefix(a.String()); err == nil {
				i.Addrs = append(i.Addrs, p.Addr())
			}
		}
		all = append(all, i)
	}
	out := SourceAddrFor(defaultRouteProbeIPv4)
	if !out.IsValid() {
		out = SourceAddrFor(defaultRouteProbeIPv6)
	}
	return rankInterfaceAddrs(all, out)
}

// CertificateHosts returns the names and addresses to include in the certificate of a member that
// advertises host.
func CertificateHosts(host string) []string {
	out := []string{"localhost", "127.0.0.1", "::1"}
	name, _ := os.Hostname()
	for _, h := range []string{host, name} {
		// Names in a certificate must be ASCII. Omitting a non-ASCII host name is harmless because
		// members do not verify host names.
		if h != "" && !slices.Contains(out, h) && !strings.ContainsFunc(h, func(r rune) bool { return r > unicode.MaxASCII }) {
			out = append(out, h)
		}
	}
	return out
}

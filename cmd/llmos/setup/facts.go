package setup

import (
	"cmp"
	"net/netip"
	"strconv"
	"strings"
	"time"
)

// This file parses the output of scripts/inspect.sh.

// The two kinds of daemon.
const (
	server = "server"
	agent  = "agent"
)

// installPath is the only binary that setup writes.
const installPath = "/usr/local/bin/llmos"

// Host holds the facts about one host.
type Host struct {
	Target
	Err error // why the host could not be inspected; the other facts are then empty

	machine     string // the same for two names of one host
	os, arch    string // as in GOOS and GOARCH
	systemd     bool
	missing     []string // required programs that are not installed
	clockOffset time.Duration
	addrs       []interfaceAddr
	defaultNIC  string // the interface of the default route

	binaryPath, binarySum, binaryVersion string
	server, agent                        daemon
}

type interfaceAddr struct {
	nic    string
	prefix netip.Prefix
}

// daemon holds the facts about the server or the agent of a host.
type daemon struct {
	enabled    bool
	unfinished bool   // setup has begun to install the daemon
	runningSum string // SHA-256 of the running binary; empty if the daemon is stopped
	binaryPath string // from the unit; empty without a unit
	portInUse  bool

	clusterID, memberID string
}

func (d daemon) running() bool   { return d.runningSum != "" }
func (d daemon) installed() bool { return d.memberID != "" && (d.enabled || d.running()) }

// expected reports whether the host has this role already.
func (d daemon) expected() bool { return d.installed() || d.unfinished }

func (h *Host) daemon(kind string) daemon {
	if kind == server {
		return h.server
	}
	return h.agent
}

// parseFields parses lines of the form KEY=VALUE.
func parseFields(text string) map[string]string {
	fields := map[string]string{}
	for line := range strings.Lines(text) {
		if key, value, ok := strings.Cut(line, "="); ok {
			fields[key] = strings.TrimSpace(value)
		}
	}
	return fields
}

// parseFacts returns the facts in text. now is the local time at which the text arrived.
func parseFacts(t Target, text string, now time.Time) *Host {
	f := parseFields(text)
	h := &Host{Target: t, machine: f["machine"], os: strings.ToLower(f["os"]), systemd: f["systemd"] != "", missing: strings.Fields(f["missing"]),
		arch:       cmp.Or(map[string]string{"x86_64": "amd64", "aarch64": "arm64"}[f["arch"]], f["arch"]),
		defaultNIC: f["default_nic"], binaryPath: f["binary"], binarySum: f["binary_sum"], binaryVersion: f["version"],
		server: parseDaemon(f, server), agent: parseDaemon(f, agent)}
	if seconds, err := strconv.ParseInt(f["time"], 10, 64); err == nil {
		h.clockOffset = time.Unix(seconds, 0).Sub(now)
	}
	for _, word := range strings.Fields(f["addrs"]) {
		nic, address, _ := strings.Cut(word, ",")
		if prefix, err := netip.ParsePrefix(address); err == nil {
			h.addrs = append(h.addrs, interfaceAddr{nic, prefix})
		} else if ip, err := netip.ParseAddr(address); err == nil { // a point-to-point link
			h.addrs = append(h.addrs, interfaceAddr{nic, netip.PrefixFrom(ip, ip.BitLen())})
		}
	}
	return h
}

func parseDaemon(f map[string]string, kind string) daemon {
	return daemon{enabled: f[kind+"_enabled"] != "", unfinished: f[kind+"_unfinished"] != "", runningSum: f[kind+"_running"], binaryPath: f[kind+"_binary"],
		portInUse: f[kind+"_port"] != "", clusterID: f[kind+"_cluster"], memberID: f[kind+"_member"]}
}

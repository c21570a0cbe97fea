package notifier

import (
	"context"
	"net"
	"net/netip"
	"os"
	"strings"
	"time"
)

// This file selects the name with which the server greets an SMTP server. RFC 5321, section 4.1.4,
// requires the host's fully qualified name, or an address literal if the host has no such name.

// nameLookupTimeout leaves most of sendTimeout for the delivery if DNS is unreachable.
const nameLookupTimeout = 2 * time.Second

// lookupHostName returns the host's name. Like `hostname --fqdn`, it completes a short name from
// /etc/hosts or DNS. The result can be a short name, or empty.
func lookupHostName(ctx context.Context) string {
	name, err := os.Hostname()
	if err != nil || isFullyQualified(name) {
		return name
	}
	ctx, cancel := context.WithTimeout(ctx, nameLookupTimeout)
	defer cancel()
	resolver := &net.Resolver{PreferGo: true} // the C library's CNAME lookup skips /etc/hosts
	canonical, err := resolver.LookupCNAME(ctx, name)
	if err != nil {
		return name
	}
	return canonical
}

// smtpClientName returns the argument of EHLO for a connection from the address local.
func smtpClientName(hostName string, local netip.Addr) string {
	local = local.Unmap().WithZone("")
	switch {
	case isFullyQualified(hostName):
		return strings.TrimSuffix(hostName, ".")
	case local.Is4():
		return "[" + local.String() + "]"
	}
	return "[IPv6:" + local.String() + "]"
}

// isFullyQualified reports whether name is a domain name that can identify a host. Placeholders
// such as localhost.localdomain cannot.
func isFullyQualified(name string) bool {
	name = strings.ToLower(strings.TrimSuffix(name, "."))
	if isIPAddress(name) || !hostPattern().MatchString(name) || strings.Contains(name, "_") {
		return false
	}
	labels := strings.Split(name, ".")
	last := labels[len(labels)-1]
	return len(labels) > 1 && labels[0] != "localhost" && last != "localhost" && last != "localdomain"
}

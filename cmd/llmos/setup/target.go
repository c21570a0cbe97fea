package setup

import (
	"net/netip"
	"strconv"
	"strings"
	"unicode"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

// This file parses the hosts that the user lists, in arguments and in a hosts file.

// Target is a host as the user listed it.
type Target struct {
	Name        string     // the user's text, for messages
	Destination string     // [USER@]HOST, for ssh
	Port        string     // empty if the SSH configuration decides
	Address     netip.Addr // the address for cluster traffic, if the user chose one
	ServerOnly  bool       // listed with --server-host
}

func invalidf(format string, args ...any) *fault.Error {
	return fault.New(pb.ErrorKind_ERROR_KIND_INVALID, format, args...)
}

func conflictf(format string, args ...any) *fault.Error {
	return fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, format, args...)
}

// ParseTarget parses [ssh://][USER@]HOST[:PORT]. An IPv6 address needs brackets only before a port.
func ParseTarget(text string) (Target, error) {
	bad := func(reason string) (Target, error) {
		return Target{}, invalidf("invalid host %s: %s", fault.Quoted(text), reason).Hint("use [USER@]HOST[:PORT], or an alias from your SSH configuration")
	}
	t, user, host := Target{Name: text}, "", strings.TrimPrefix(text, "ssh://")
	if i := strings.LastIndex(host, "@"); i >= 0 {
		user, host = host[:i+1], host[i+1:]
	}
	if i := strings.LastIndex(host, ":"); i >= 0 && (strings.Count(host, ":") == 1 || strings.HasSuffix(host[:i], "]")) {
		host, t.Port = host[:i], host[i+1:]
		if n, err := strconv.ParseUint(t.Port, 10, 16); err != nil || n == 0 {
			return bad("the port must be a number from 1 to 65535")
		}
	}
	if strings.HasPrefix(host, "[") && strings.HasSuffix(host, "]") {
		host = host[1 : len(host)-1]
	}
	// ssh can pass the names to a shell, in ProxyCommand.
	hasOther := func(name, allowed string) bool {
		return strings.ContainsFunc(name, func(r rune) bool {
			return !unicode.IsLetter(r) && !unicode.IsDigit(r) && !strings.ContainsRune(allowed, r)
		})
	}
	switch {
	case host == "" || user == "@":
		return bad("a name is empty")
	case strings.HasPrefix(host, "-") || strings.HasPrefix(user, "-"):
		return bad(`a name cannot start with "-"`)
	case hasOther(host, "._-:%+") || hasOther(user, `._-@+\`):
		return bad("a name contains a space or a special character")
	}
	t.Destination = user + host
	return t, nil
}

// ParseHostsFile parses normalized text with one host on each line. A host can be followed by
// address=IP and role=server. A "#" starts a comment.
func ParseHostsFile(text string) ([]Target, error) {
	var targets []Target
	for i, line := range strings.Split(text, "\n") {
		line, _, _ = strings.Cut(line, "#")
		words := strings.Fields(line)
		if len(words) == 0 {
			continue
		}
		t, err := ParseTarget(words[0])
		if err != nil {
			return nil, fault.From(err).At("", i+1)
		}
		for _, word := range words[1:] {
			if address, ok := strings.CutPrefix(word, "address="); ok {
				if t.Address, err = netip.ParseAddr(address); err != nil {
					return nil, invalidf("%s is not an IP address", fault.Quoted(address)).Hint("use an address without a port, as in address=10.0.0.1").At("", i+1)
				}
			} else if word == "role=server" {
				t.ServerOnly = true
			} else {
				return nil, invalidf("unexpected text %s after the host", fault.Quoted(word)).Hint("put one host on each line, optionally followed by address=IP and role=server").At("", i+1)
			}
		}
		targets = append(targets, t)
	}
	return targets, nil
}

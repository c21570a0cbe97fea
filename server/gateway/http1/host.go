package http1

import (
	"bytes"
	"net/netip"
	"strings"
	"unsafe"
)

// isValidHost reports whether b is a non-empty host with an optional port (RFC 9110, section 7.2).
func isValidHost(b []byte) bool {
	if colon := bytes.LastIndexByte(b, ':'); colon > bytes.LastIndexByte(b, ']') {
		for _, c := range b[colon+1:] {
			if c < '0' || c > '9' {
				return false
			}
		}
		b = b[:colon]
	}
	if len(b) > 2 && b[0] == '[' && b[len(b)-1] == ']' {
		// A string conversion would allocate. The string does not outlive this call.
		addr, err := netip.ParseAddr(unsafe.String(&b[1], len(b)-2))
		return err == nil && addr.Is6() && addr.Zone() == ""
	}
	return isRegisteredName(b)
}

// isRegisteredName reports whether b is a non-empty reg-name of RFC 3986, which includes IPv4
// addresses. It rejects commas, because a recipient could read the name as a list of hosts.
func isRegisteredName(b []byte) bool {
	for i, c := range b {
		switch {
		case 'a' <= c|0x20 && c|0x20 <= 'z', '0' <= c && c <= '9', strings.IndexByte(".-_~!$&'()*+;=", c) >= 0:
		case c == '%' && i+2 < len(b) && hexDigitValue(b[i+1]) >= 0 && hexDigitValue(b[i+2]) >= 0:
		default:
			return false
		}
	}
	return len(b) > 0
}

package notifier

import (
	"net/netip"
	"testing"
)

func TestSMTPClientName(t *testing.T) {
	for _, c := range []struct{ host, local, want string }{
		{"head.example.com", "192.0.2.7", "head.example.com"},
		{"Head.example.com.", "192.0.2.7", "Head.example.com"},
		{"head", "192.0.2.7", "[192.0.2.7]"},
		{"head.", "::ffff:192.0.2.7", "[192.0.2.7]"},
		{"", "2001:db8::7", "[IPv6:2001:db8::7]"},
		{"localhost", "fe80::7%eth0", "[IPv6:fe80::7]"},
		{"localhost.localdomain", "192.0.2.7", "[192.0.2.7]"},
		{"head.localdomain", "192.0.2.7", "[192.0.2.7]"},
		{"192.0.2.8", "192.0.2.7", "[192.0.2.7]"},
		{"gpu_1.example.com", "192.0.2.7", "[192.0.2.7]"},
		{"head.example.com\r\nQUIT", "192.0.2.7", "[192.0.2.7]"},
	} {
		if got := smtpClientName(c.host, netip.MustParseAddr(c.local)); got != c.want {
			t.Errorf("smtpClientName(%q, %s) = %s, want %s", c.host, c.local, got, c.want)
		}
	}
}

package notifier

import (
	"testing"

	pb "llmos/proto/llmos/v1"
)

func TestMatchAllowlist(t *testing.T) {
	const webhook, email = pb.DestinationKind_DESTINATION_KIND_WEBHOOK, pb.DestinationKind_DESTINATION_KIND_EMAIL
	allowlist := []string{"@example.com", "http://10.0.0.5:8080", "https://*.example.org", "https://hooks.example.com", "https://ci.example.org"}
	for _, tt := range []struct {
		kind          pb.DestinationKind
		address, want string
	}{
		{webhook, "https://HOOKS.example.com:443/a?b", "https://hooks.example.com"},
		{webhook, "https://a.b.example.org/", "https://*.example.org"},
		{webhook, "http://10.0.0.5:8080/a", "http://10.0.0.5:8080"},
		{webhook, "http://10.0.0.5/a", ""},
		{webhook, "http://hooks.example.com/a", ""},
		{webhook, "https://hooks.example.com.test/a", ""},
		{webhook, "https://hooks.example.com@other.test/a", ""},
		{webhook, "https://badexample.org/", ""},
		{webhook, "https://[::1%25.example.org]/", ""},
		{webhook, "https://ci.example.org/", "https://ci.example.org"},
		{webhook, "https://c\u0130.example.org/", ""},
		{webhook, "https://c%C4%B0.example.org/", ""},
		{webhook, "https://hoo\u212as.example.com/", ""},
		{webhook, "ftp://hooks.example.com/", ""},
		{email, "ann@Example.com", "@example.com"},
		{email, "ann@sub.example.com", ""},
		{email, "eve%other.test@example.com", ""},
		{email, "ann@example.com\r\nBcc: eve@example.com", ""},
	} {
		if got, err := MatchAllowlist(allowlist, tt.kind, tt.address); got != tt.want || (err == nil) != (tt.want != "") {
			t.Errorf("MatchAllowlist(%q) = %q, %v; want %q", tt.address, got, err, tt.want)
		}
		if _, err := MatchAllowlist(nil, tt.kind, tt.address); err == nil {
			t.Errorf("MatchAllowlist(%q) with an empty allowlist succeeded, want an error", tt.address)
		}
	}
}

func TestNormalizeAllowlistEntryRejectsInvalidEntries(t *testing.T) {
	for _, entry := range []string{"", "*", "@", "example.com", "https://*", "https://*example.com", "https://example.com/a", "https://u@example.com", "ann@example.com", "https://c\u0130.example.org", "@c\u0130.example.org"} {
		if got, err := NormalizeAllowlistEntry(entry); err == nil {
			t.Errorf("NormalizeAllowlistEntry(%q) = %q, want an error", entry, got)
		}
	}
}

package gateway

import (
	"bytes"
	"strconv"
	"strings"

	"github.com/cespare/xxhash/v2"

	"llmos/server/gateway/http1"
)

// This file identifies clients for session affinity. A replica may keep a client's session in
// memory, so the client must reach the same replica every time. Package balance maps the client's
// identity to a replica.

// clientAffinity specifies how to identify a client. The zero value disables session affinity.
type clientAffinity struct {
	byAddress, byCookie bool
	headerName          string
}

// parseClientAffinity parses TrafficSpec.affinity.
func parseClientAffinity(text string) (b clientAffinity) {
	b.byAddress, b.byCookie = text == "client", text == "cookie"
	b.headerName, _ = strings.CutPrefix(text, "header ")
	if b.headerName == text {
		b.headerName = ""
	}
	return b
}

// isDisabled reports whether session affinity is off.
func (a clientAffinity) isDisabled() bool { return a == clientAffinity{} }

// usesCookie reports whether clients are identified by a cookie that the gateway sets.
func (a clientAffinity) usesCookie() bool { return a.byCookie }

// clientHash returns a hash that identifies the client of r, or 0 if the client cannot be
// identified. host is the client's address. An X-Forwarded-For header overrides host.
func (a clientAffinity) clientHash(r *http1.Request, host string) uint64 {
	switch {
	case a.byAddress:
		for _, f := range r.Fields {
			if f.Kind == http1.FieldForwardedFor {
				first, _, _ := bytes.Cut(f.Value, []byte(","))
				host = string(bytes.TrimSpace(first))
			}
		}
		return xxhash.Sum64String(host) | 1
	case a.headerName != "":
		for _, f := range r.Fields {
			if strings.EqualFold(string(f.Name), a.headerName) && len(f.Value) > 0 {
				return xxhash.Sum64(f.Value) | 1
			}
		}
	}
	return 0
}

// affinityCookiePrefix is prepended to the service name to form the cookie name.
const affinityCookiePrefix = "llmos-replica-"

// pinFromCookie returns the replica pin from the client's affinity cookie, or 0 if the request has
// no such cookie.
func (a clientAffinity) pinFromCookie(r *http1.Request, service string) uint64 {
	if !a.byCookie {
		return 0
	}
	for _, f := range r.Fields {
		if !strings.EqualFold(string(f.Name), "Cookie") {
			continue
		}
		for one := range bytes.SplitSeq(f.Value, []byte(";")) {
			name, value, _ := bytes.Cut(bytes.TrimSpace(one), []byte("="))
			if string(name) == affinityCookiePrefix+service {
				pin, _ := strconv.ParseUint(string(value), 36, 64) // an invalid value matches no replica
				return pin
			}
		}
	}
	return 0
}

// appendAffinityCookie appends a Set-Cookie header that pins the client to a replica. path is the
// service's URL prefix on the gateway.
func appendAffinityCookie(b []byte, service, path string, pin uint64) []byte {
	b = append(b, "Set-Cookie: "+affinityCookiePrefix+service+"="...)
	b = strconv.AppendUint(b, pin, 36)
	return append(b, "; Path="+path+"/; HttpOnly; SameSite=Lax\r\n"...)
}

package web

import (
	"net"
	"net/http"
	"strings"

	"llmos/server/audit"
	"llmos/transport"
)

// auditRejectedCredentials records a request that authenticate rejected. A request without
// credentials is not recorded, because the web console sends one before every login.
func (ah *apiHandler) auditRejectedCredentials(r *http.Request) {
	if given := r.Header.Get("Authorization"); given != "" {
		_, text, _ := strings.Cut(given, " ")
		ah.auditRejectedToken(r, text)
	} else if _, err := r.Cookie(sessionCookieName); err == nil {
		ah.src.AuditHTTPAuthFailure(remoteHost(r), audit.FailureCookie, "")
	}
}

// auditRejectedToken records a rejected bearer token or login link, without the token's secret.
func (ah *apiHandler) auditRejectedToken(r *http.Request, text string) {
	id := ""
	if token, err := transport.ParseToken(text); err == nil {
		id = token.ID
	}
	ah.src.AuditHTTPAuthFailure(remoteHost(r), audit.FailureToken, id)
}

func remoteHost(r *http.Request) string {
	host, _, _ := net.SplitHostPort(r.RemoteAddr)
	return host
}

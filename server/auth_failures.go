package server

import "llmos/server/audit"

// This file audits the authentication failures that happen before a request reaches an RPC.

// AuditHTTPAuthFailure implements web.Source.
func (s *Server) AuditHTTPAuthFailure(host, failure, tokenID string) {
	s.audit.RecordAuthFailure(s, host, "HTTP", failure, tokenID)
}

// auditRejectedCertificate records a client certificate that the TLS handshake rejected.
func (s *Server) auditRejectedCertificate(host string) {
	s.audit.RecordAuthFailure(s, host, "TLS", audit.FailureCertificate, "")
}

// Package audit records who did what, as lines of JSON.
//
// Every server writes the same line when it applies a change that a caller requested. A second
// series of files records logins, denied requests and other calls that do not change the state.
// A third series records failed authentication. Only the server that received such a call records
// it. AuditService merges the logs of all servers and reports where they differ.
//
// Recording never blocks a request. The package counts and reports the lines that it cannot write.
package audit

// Package accesscmd implements the commands for logins, contexts, users, tokens, keys and the audit log.
package accesscmd

// Package clibase holds what all commands share: the process environment, the session with a cluster, errors, output formats and
// tables.
package clibase

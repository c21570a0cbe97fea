// Package logscmd implements llmos logs, and prints the logs for the commands that follow a job or a build.
package logscmd

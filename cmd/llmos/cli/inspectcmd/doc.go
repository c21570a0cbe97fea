// Package inspectcmd implements the commands that show jobs and their results, such as ps, why, top, runs and pull.
package inspectcmd

// Package execcmd implements the commands that connect to a running task: exec, attach, forward and the SSH commands.
package execcmd

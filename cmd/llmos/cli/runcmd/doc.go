// Package runcmd implements the commands that submit, change and end jobs, such as run, plan, wait, stop and rm.
package runcmd

// Package jobview formats jobs, services, nodes and events for the commands of several groups.
package jobview

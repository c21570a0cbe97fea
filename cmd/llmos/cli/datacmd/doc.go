// Package datacmd implements the commands for artifacts, volumes, checkpoints, secrets and transfers.
package datacmd

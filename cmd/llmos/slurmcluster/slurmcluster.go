//go:build linux

// Package slurmcluster runs a personal llmos cluster inside a Slurm allocation. Package slurmcli does
// the reverse, and runs Slurm scripts on an llmos cluster.
package slurmcluster

import (
	"context"
	"time"

	"llmos/agent"
	"llmos/cmd/llmos/cmdutil"
	"llmos/proto/client"
	"llmos/transport"
)

// Commands builds `llmos slurm cluster` and `llmos slurm node`. Its fields are the parts of the CLI
// that those commands use.
type Commands struct {
	cmdutil.Process

	Submitter Submitter
	// RunAgent runs an agent until ctx is canceled, and then drains its node for up to deadline.
	RunAgent func(ctx context.Context, cfg agent.Config, deadline time.Duration) error
	// IsUnavailable reports whether an error means that the server did not respond.
	IsUnavailable func(error) bool

	// The CLI defines the exit codes.
	ExitFailed, ExitConflict, ExitUnfinished int
}

// Submitter submits job files as `llmos run` does. The methods are called in the order listed.
type Submitter interface {
	// Load reads the job files, and returns their names in submission order.
	Load(ctx context.Context, names []string) ([]string, error)
	// Connect opens the connection to the cluster's server.
	Connect(ctx context.Context, clientDir, addr string) (*client.Client, *transport.Credentials, error)
	// Submit submits file i and returns the job's ID. earlierIDs are the jobs of the preceding files.
	Submit(ctx context.Context, i int, requestID string, earlierIDs []string) (string, error)
	// Close closes the connection.
	Close()
}

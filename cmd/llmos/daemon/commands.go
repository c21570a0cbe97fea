// Package daemon implements the commands that run or install a long-running process: dev, server,
// agent, gateway and service. The commands need Linux.
package daemon

import (
	"context"

	"github.com/spf13/cobra"

	"llmos/cmd/llmos/cmdutil"
	"llmos/cmd/llmos/daemon/daemonconfig"
	pb "llmos/proto/llmos/v1"
	"llmos/transport"
)

// Commands builds the daemon commands. Its fields are the parts of the CLI that those commands use.
type Commands struct {
	cmdutil.Process

	ErrTTY        bool // standard error is a terminal
	Color         bool // standard output accepts colors
	Bold, Faint   func(text string) string
	OutputWidth   func() int // in columns
	PrintSettings func([]daemonconfig.EffectiveSetting)

	// AddOutputFlag registers --output.
	AddOutputFlag func(*cobra.Command) (wantsJSON func() bool)
	// AddConnectionFlags registers the flags that select a cluster.
	AddConnectionFlags func(*cobra.Command) ClusterSelector
	// EnsureValidCertificate renews the user's certificate in dir if a renewal is due.
	EnsureValidCertificate func(ctx context.Context, dir string, creds *transport.Credentials, servers []string) error
	// JobIDsInStopOrder returns the IDs to stop for jobs, which are in submission order.
	JobIDsInStopOrder func(jobs []*pb.JobView) []string
	// HideTokensError is the reason why a token is still visible in /proc/PID/environ, or nil.
	HideTokensError error
}

// ClusterSelector returns the directory with the credentials that the connection flags select, and
// the value of --server.
type ClusterSelector func() (clientDir string, servers []string, err error)

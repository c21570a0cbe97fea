package servecmd

import (
	"fmt"
	"io"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/server/serviceupdate"
)

// This file prompts the user to confirm a service update that causes downtime. The prompt applies to
// a service with one replica. For any other service, the server accepts the update with a warning.

// confirmDowntime prompts the user to accept the downtime. Without a terminal it returns an error
// that suggests --stop-first. If the downtime would not help, it returns the cause as an error.
func confirmDowntime(d *serviceupdate.Downtime, in io.Reader, out io.Writer, terminal bool) error {
	if err := d.BlockedError(); err != nil {
		return err
	}
	if !d.NeedsConsent() {
		_, _ = fmt.Fprintf(out, "note: %s\n", d.Warning())
		return nil
	}
	if !clibase.CanPrompt(in, terminal) {
		return fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "%s", d.Warning()).Hint("no changes were made; to accept the downtime, add --stop-first")
	}
	if clibase.PromptToContinue(in, out, d.Warning()) {
		return nil
	}
	return fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "the update was cancelled; %s stays at revision %d", d.Service, d.Revision).Hint("to update without downtime, free enough capacity for a second replica")
}

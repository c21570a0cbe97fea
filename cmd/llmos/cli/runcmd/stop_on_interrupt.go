package runcmd

import (
	"context"
	"slices"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/proto/fault"
)

// stopIfInterrupted implements --stop-on-interrupt. ctx is the context of the command. ids may contain
// finished jobs, and "" for a rejected job.
func stopIfInterrupted(ctx context.Context, a *clibase.App, s *clibase.Session, ids []string) {
	if !a.StopsOnInterrupt || ctx.Err() == nil {
		return
	}
	ids = slices.DeleteFunc(slices.Clone(ids), func(id string) bool { return id == "" })
	slices.Reverse(ids) // a dependent job must not start because its dependency has ended
	for i, result := range s.StopEach(context.WithoutCancel(ctx), ids, "the command that waited for the job was interrupted", clibase.DefaultCallTimeout) {
		if result.Err != nil {
			a.Eprintf("llmos: cannot stop job %s: %s; to try again, run: llmos stop %s\n", ids[i], fault.From(result.Err).Fault.Message, ids[i])
			continue
		}
		a.Eprintf("stop requested for %s\n", ids[i])
	}
}

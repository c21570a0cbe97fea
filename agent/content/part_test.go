package content

import (
	"context"
	"errors"
	"fmt"
	"syscall"
	"testing"
	"time"

	"llmos/agent/checkpoint"
	"llmos/agent/exec/starterror"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/transport/swarm"
)

func TestCheckpointRestoreFailsOnlyOnPermanentFetchErrors(t *testing.T) {
	notFound := fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "not found")
	fetchError := func(errs ...error) error { return fmt.Errorf("fetch: %w", errors.Join(errs...)) }
	for name, c := range map[string]struct {
		err      error
		definite bool
	}{
		"corrupt and missing":   {fetchError(swarm.ErrAllSourcesRejected, checkpoint.ErrCorrupt, notFound, swarm.ErrContentUnavailable), true},
		"one source denies":     {fetchError(swarm.ErrAllSourcesRejected, checkpoint.ErrCorrupt, fault.New(pb.ErrorKind_ERROR_KIND_DENIED, "expired")), false},
		"one source is silent":  {fetchError(swarm.ErrStalled, checkpoint.ErrCorrupt), false},
		"leader has no sources": {notFound, false},
		"no leader":             {ErrNoLeader, false},
		"local disk error":      {syscall.EIO, false},
	} {
		t.Run(name, func(t *testing.T) {
			v, now := newManagerHarness(t).manager, time.Now()
			v.now = func() time.Time { return now }
			v.fetchContent = func(context.Context, FetchRequest) error {
				now = now.Add(2 * resumeFetchTimeout)
				return c.err
			}
			_, saved := newPeerWithCheckpoint(t, testCheckpointKey, "weights")
			part, err := v.OpenPart(&pb.Holding{Checkpoint: saved, Sources: checkpointSources("n-a")})
			failOnError(t, err)
			defer part.Release()
			part.IsReplica = true
			err = part.Use(t.Context(), nil, func(*checkpoint.Store) error { return nil })
			_, definite := errors.AsType[*NoIntactCopyError](err)
			if definite != c.definite || !definite && starterror.Classify(err).Source != starterror.Node {
				t.Errorf("the restore error is a NoIntactCopyError: %v, want %v, and a node error otherwise (error: %v)",
					definite, c.definite, err)
			}
		})
	}
}

package collective

import (
	"context"
	"slices"
	"sync"
)

// allGatherBytes sends local to every member and returns the bytes of all members, indexed by rank.
func (g *Group) allGatherBytes(ctx context.Context, op operation, local []byte) ([][]byte, error) {
	seq, err := g.beginCollective(op)
	if err != nil {
		return nil, err
	}
	all := make([][]byte, g.cfg.World)
	all[g.cfg.Rank] = slices.Clone(local)
	if g.cfg.World == 1 {
		return all, g.endCollective(nil)
	}
	t := g.newFailureMonitor(op, seq)
	stop := t.haltOnCancel(ctx)
	var done sync.WaitGroup
	for _, l := range g.peers {
		if l == nil {
			continue
		}
		read := make(chan struct{})
		done.Go(func() {
			if !t.extendWriteDeadline(l) {
				return
			}
			if err := l.sendFrame(frameHeader{kind: kindGather, op: op, seq: seq}, local); err != nil {
				t.reportWriteError(l, err, op, seq, read)
			}
		})
		done.Go(func() {
			defer close(read)
			h, body, ok := t.readFrame(l, op, seq)
			if !ok {
				return
			}
			if h.kind != kindGather || h.length > GatherBytesMax {
				t.reportFailure(failureReport{err: t.newRankError(l.rank, "violated the protocol", "that rank sent a frame that is not part of "+t.description), definitive: true})
				return
			}
			all[l.rank] = slices.Clone(body)
		})
	}
	done.Wait()
	stop()
	if err := g.endCollective(t.rootCause()); err != nil {
		return nil, err
	}
	return all, nil
}

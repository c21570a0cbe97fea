package compat

import (
	"testing"

	pb "llmos/proto/llmos/v1"
)

func TestAttemptNumbersAreConsecutiveAcrossGenerations(t *testing.T) {
	for _, c := range []struct{ epochs, earlier []uint64 }{
		{[]uint64{1, 2, 3}, nil},
		{[]uint64{2_000_001, 2_000_002}, nil},
		{[]uint64{1, 2, 2_000_001, 4_000_001, 4_000_002}, []uint64{2, 2_000_001}},
	} {
		count := uint64(len(c.epochs))
		job := &pb.Job{Epoch: c.epochs[count-1], EarlierEpochs: c.earlier}
		for i, epoch := range c.epochs {
			n := uint64(i + 1)
			if got := AttemptNumber(job, epoch); got != n {
				t.Errorf("epochs %v: AttemptNumber(%d) = %d, want %d", c.epochs, epoch, got, n)
			}
			if byNumber, byEpoch := AttemptEpoch(job, n), AttemptEpoch(job, epoch); byNumber != epoch || byEpoch != epoch {
				t.Errorf("epochs %v: AttemptEpoch() = %d for attempt number %d and %d for epoch %d, want %d for both", c.epochs, byNumber, n, byEpoch, epoch, epoch)
			}
		}
		if got := AttemptEpoch(job, count+1); got <= job.Epoch {
			t.Errorf("epochs %v: AttemptEpoch(%d) = %d, want an epoch that has not started", c.epochs, count+1, got)
		}
	}
}

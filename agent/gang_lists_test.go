package agent

import (
	"context"
	"crypto/sha256"
	"errors"
	"log/slog"
	"sync"
	"testing"

	"llmos/proto/fault"
	"llmos/proto/ganglist"
	pb "llmos/proto/llmos/v1"
)

func TestGangListComesFromLeaderIfOtherNodeFails(t *testing.T) {
	data := ganglist.Encode(&pb.GangList{KeeperRanks: []int32{1}})
	digest := sha256.Sum256(data)
	id := attemptID{"train-1", 2}
	ref := &pb.GangListRef{Sha256: digest[:], Source: &pb.CheckpointSource{NodeId: "n-a"}}
	for _, test := range []struct {
		name       string
		answer     []byte
		err        error
		asksLeader bool
	}{
		{"the right list", data, nil, false},
		{"another list", ganglist.Encode(&pb.GangList{KeeperRanks: []int32{9}}), nil, true},
		{"an error", nil, errors.New("connection refused"), true},
	} {
		t.Run(test.name, func(t *testing.T) {
			source := func(context.Context, *pb.CheckpointSource, *pb.GangListRequest) ([]byte, error) {
				return test.answer, test.err
			}
			lists := newGangLists(source, slog.New(slog.DiscardHandler))
			_, fetch := lists.find(t.Context(), id, ref)
			var fetching sync.WaitGroup
			fetching.Go(fetch)
			if test.asksLeader {
				req := <-lists.requests
				if err := lists.add(&pb.EncodedGangList{JobId: req.JobId, Epoch: req.Epoch, Data: data}); err != nil {
					t.Fatal(err)
				}
			}
			fetching.Wait()
			if list, _ := lists.find(t.Context(), id, ref); len(list.GetKeeperRanks()) != 1 || list.KeeperRanks[0] != 1 {
				t.Errorf("find() = %v, want the leader's list", list)
			}

			req := &pb.GangListRequest{JobId: id.job, Epoch: id.epoch, Sha256: digest[:]}
			if _, err := lists.waitForList(t.Context(), req); err != nil {
				t.Errorf("waitForList() with the digest = %v, want the list", err)
			}
			req.Sha256 = nil
			if _, err := lists.waitForList(t.Context(), req); fault.Kind(err) != pb.ErrorKind_ERROR_KIND_NOT_FOUND {
				t.Errorf("waitForList() without the digest = %v, want NOT_FOUND", err)
			}
		})
	}
}

func TestFetchOfGangListEndsWithItsAttempt(t *testing.T) {
	lists := newGangLists(nil, slog.New(slog.DiscardHandler))
	_, fetch := lists.find(t.Context(), attemptID{"train-1", 1}, &pb.GangListRef{})
	lists.retain(nil)
	fetch()
	if len(lists.byAttempt) > 0 {
		t.Errorf("the node has %d lists without an assignment, want none", len(lists.byAttempt))
	}
}

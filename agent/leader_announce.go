package agent

import (
	"context"
	"sync/atomic"

	"llmos/proto/compat"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/transport"
)

// leaderAnnouncer lets the leader send its address to an agent that cannot find it. After a
// restore, all servers may have new addresses.
type leaderAnnouncer struct {
	sessions *sessionManager
}

// Summon records the leader's address and returns the highest cluster generation that this node has
// seen. A leader of an earlier generation shuts down when it receives the response.
func (a *leaderAnnouncer) Summon(ctx context.Context, req *pb.SummonRequest) (*pb.SummonResponse, error) {
	if id, ok := transport.PeerIdentity(ctx); !ok || id.Role != pb.MemberRole_MEMBER_ROLE_SERVER {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_DENIED, "only a server can tell an agent to connect to the leader")
	}
	own := a.sessions.fence.Current()
	switch own.Compare(compat.NewGeneration(req.GetGeneration(), req.GetGenerationTag())) {
	case compat.SameGeneration:
		if a.sessions.cancelSession.Load() == nil {
			a.sessions.addrBook.setLeader(req.GetAddr())
		}
	case compat.NewerGeneration:
		a.sessions.addrBook.setLeader(req.GetAddr())
		if end := a.sessions.cancelSession.Load(); end != nil {
			(*end)() // the current session is with a server of a superseded generation
		}
	}
	return &pb.SummonResponse{Generation: own.Number, GenerationTag: own.Tag}, nil
}

// sessionCancelPointer holds the cancel function of the open session, or nil if no session is open.
type sessionCancelPointer = atomic.Pointer[context.CancelFunc]

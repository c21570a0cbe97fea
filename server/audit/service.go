package audit

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

const (
	defaultLimit          = 1000
	maxPartBytes          = 256 << 10       // bytes of lines per message
	maxConcurrentListings = 2               // per server; local and cluster-wide listings count separately
	peerTimeout           = 8 * time.Second // for another server's reply; the CLI waits 10 s
	readTimeout           = 5 * time.Second // for reading local files; a full gigabyte takes longer
)

// PeerServers lists and dials the other servers of the cluster.
type PeerServers struct {
	IDs  func() []string
	Dial func(id string) (*grpc.ClientConn, error)
}

type auditService struct {
	pb.UnimplementedAuditServiceServer
	id                       string
	log                      *Log
	peers                    PeerServers
	resolveMembers           func(who string) []string
	localSlots, clusterSlots chan struct{} // semaphores that limit concurrent listings
}

// RegisterService registers AuditService with s. The gRPC server must use the interceptors returned
// by api.Interceptors. members resolves a user name or an ID to member IDs.
func RegisterService(s grpc.ServiceRegistrar, id string, log *Log, peers PeerServers, members func(who string) []string) {
	pb.RegisterAuditServiceServer(s, &auditService{id: id, log: log, peers: peers, resolveMembers: members,
		localSlots: make(chan struct{}, maxConcurrentListings+1), clusterSlots: make(chan struct{}, maxConcurrentListings)})
}

// ListAudit streams the merged audit lines of all servers. With req.Local set, it streams only this
// server's lines.
func (s *auditService) ListAudit(req *pb.ListAuditRequest, stream grpc.ServerStreamingServer[pb.AuditPart]) error {
	if req.GetLimit() < 0 || req.GetLimit() > maxQueryLines {
		return fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "invalid limit of %d audit log entries: must be from 0 to %d", req.GetLimit(), maxQueryLines).
			Hint("request fewer entries, and use a shorter time range").At("limit", 0)
	}
	limit := int(req.GetLimit())
	if limit == 0 {
		limit = defaultLimit
	}
	slots := s.clusterSlots
	if req.GetLocal() {
		slots = s.localSlots
	}
	select {
	case slots <- struct{}{}:
		defer func() { <-slots }()
	case <-stream.Context().Done():
		return fault.From(stream.Context().Err())
	}
	if req.GetLocal() {
		r, err := s.readLocal(req, limit)
		if err != nil {
			return err
		}
		var lines [][]byte
		for _, f := range append(r.Result.Changes, r.Result.Calls...) {
			lines = append(lines, f.Text)
		}
		return sendParts(stream, lines, []*pb.AuditStanding{serverAuditStatus(r, nil)}, r.Result.More)
	}
	return s.listClusterWide(req, limit, stream)
}

func (s *auditService) readLocal(req *pb.ListAuditRequest, limit int) (ServerReply, error) {
	var who []string
	if req.GetWho() != "" {
		who = s.resolveMembers(req.Who)
	}
	a, err := s.log.Search(Query{MemberIDs: who, Method: req.GetMethod(), Job: req.GetJob(), SinceMS: req.GetSinceMs(), Limit: limit,
		Deadline: time.Now().Add(readTimeout)})
	if err != nil {
		return ServerReply{}, fault.New(pb.ErrorKind_ERROR_KIND_INTERNAL, "cannot read the audit log of server %s: %w", s.id, err)
	}
	return ServerReply{Server: s.id, Result: a, Lost: s.log.LostLines()}, nil
}

// listClusterWide queries all servers concurrently and sends the merged replies. Unreachable
// servers are reported in the last message.
func (s *auditService) listClusterWide(req *pb.ListAuditRequest, limit int, stream grpc.ServerStreamingServer[pb.AuditPart]) error {
	ids := s.peers.IDs()
	replies := make([]ServerReply, len(ids)+1)
	ctx, cancel := context.WithTimeout(stream.Context(), peerTimeout)
	defer cancel()
	var wg sync.WaitGroup
	for i, id := range ids {
		wg.Go(func() { replies[i+1] = s.queryPeer(ctx, id, req, limit) })
	}
	own, err := s.readLocal(req, limit)
	wg.Wait()
	if err != nil {
		own = ServerReply{Server: s.id, UnreachableReason: fault.From(err).Fault.Message}
	}
	replies[0] = own
	lines, servers, more := mergeReplies(replies, limit)
	return sendParts(stream, lines, servers, more)
}

// queryPeer runs the query on another server.
func (s *auditService) queryPeer(ctx context.Context, id string, req *pb.ListAuditRequest, limit int) ServerReply {
	r := ServerReply{Server: id}
	conn, err := s.peers.Dial(id)
	if err == nil {
		r, err = receiveReply(ctx, id, pb.NewAuditServiceClient(conn), &pb.ListAuditRequest{Who: req.GetWho(), SinceMs: req.GetSinceMs(),
			Method: req.GetMethod(), Job: req.GetJob(), Limit: int32(limit), Local: true})
	}
	if err != nil {
		return ServerReply{Server: id, UnreachableReason: fault.From(err).Fault.Message}
	}
	return r
}

func receiveReply(ctx context.Context, id string, client pb.AuditServiceClient, req *pb.ListAuditRequest) (ServerReply, error) {
	r := ServerReply{Server: id}
	stream, err := client.ListAudit(ctx, req)
	if err != nil {
		return r, err
	}
	for {
		part, err := stream.Recv()
		if errors.Is(err, io.EOF) {
			return r, nil
		} else if err != nil {
			return r, err
		}
		r.Result.More = r.Result.More || part.GetMore()
		for _, text := range part.GetLines() {
			f := ParsedLine{Text: []byte(text)}
			if err := json.Unmarshal(f.Text, &f.Line); err != nil {
				return r, fmt.Errorf("the server returned an audit log entry that is not valid JSON: %w", err)
			}
			f.Line.Request = nil
			if f.Line.Index > 0 {
				r.Result.Changes = append(r.Result.Changes, f)
			} else {
				r.Result.Calls = append(r.Result.Calls, f)
			}
		}
		for _, own := range part.GetServers() {
			r.Lost, r.Result.First, r.Result.Last, r.Result.IntegrityErrors = own.GetLost(), own.GetFirstIndex(), own.GetLastIndex(), own.GetDiffers()
			for _, g := range own.GetMissing() {
				r.Result.Gaps = append(r.Result.Gaps, Gap{From: g.GetFrom(), To: g.GetTo(), Reason: g.GetWhy()})
			}
		}
	}
}

// sendParts sends lines in messages of about maxPartBytes. The last message carries the status of
// each server.
func sendParts(stream grpc.ServerStreamingServer[pb.AuditPart], lines [][]byte, servers []*pb.AuditStanding, more bool) error {
	part, size := &pb.AuditPart{}, 0
	for _, line := range lines {
		if size += len(line); size > maxPartBytes && len(part.Lines) > 0 {
			if err := stream.Send(part); err != nil {
				return err
			}
			part, size = &pb.AuditPart{}, len(line)
		}
		part.Lines = append(part.Lines, strings.ToValidUTF8(string(line), "\uFFFD"))
	}
	part.Servers, part.More = servers, more
	return stream.Send(part)
}

package pprofservice

import (
	"bytes"
	"compress/gzip"
	"context"
	"errors"
	"io"
	"net"
	"strings"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

// startProfileService starts the profiling service and returns a client connection to it.
func startProfileService(t *testing.T, dialMember MemberDialer) *grpc.ClientConn {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	s := grpc.NewServer(grpc.WaitForHandlers(true))
	RegisterService(s, dialMember)
	go func() { _ = s.Serve(l) }()
	t.Cleanup(s.Stop)
	conn, err := grpc.NewClient(l.Addr().String(), grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	return conn
}

func fetchProfile(t *testing.T, conn *grpc.ClientConn, req *pb.TakeProfileRequest) (string, error) {
	t.Helper()
	stream, err := pb.NewProfileServiceClient(conn).TakeProfile(t.Context(), req)
	if err != nil {
		return "", err
	}
	var packed bytes.Buffer
	for {
		part, err := stream.Recv()
		if errors.Is(err, io.EOF) {
			break
		} else if err != nil {
			return "", fault.Crossed(err, false)
		}
		packed.Write(part.Data)
	}
	r, err := gzip.NewReader(&packed)
	if err != nil {
		return "", err
	}
	text, err := io.ReadAll(r)
	return string(text), err
}

// TestProfileRequestIsServedLocallyOrForwardedToTargetNode checks that a server returns its own
// profile and forwards a request for another member's profile. Agents accept requests only from
// servers.
func TestProfileRequestIsServedLocallyOrForwardedToTargetNode(t *testing.T) {
	other := startProfileService(t, func(context.Context, string) (grpc.ClientConnInterface, error) { return nil, nil })
	conn := startProfileService(t, func(_ context.Context, member string) (grpc.ClientConnInterface, error) {
		if member == "other" {
			return other, nil
		}
		return nil, nil
	})
	for _, c := range []struct{ member, kind, has string }{
		{"", "goroutine", "TakeProfile"}, {"other", "goroutine", "TakeProfile"}, {"", "heap", "inuse_space"}, {"", "cpu", "nanoseconds"}, {"", "block", "contentions"},
	} {
		if text, err := fetchProfile(t, conn, &pb.TakeProfileRequest{Member: c.member, Kind: c.kind, SpanMs: 1}); err != nil || !strings.Contains(text, c.has) {
			t.Errorf("case %+v: TakeProfile() returned %d bytes and error %v, want a profile that contains %q", c, len(text), err, c.has)
		}
	}
	for _, c := range []struct {
		at   *grpc.ClientConn
		req  *pb.TakeProfileRequest
		want string
	}{
		{conn, &pb.TakeProfileRequest{Kind: "cmdline"}, "unknown profile type"},
		{conn, &pb.TakeProfileRequest{Kind: "cpu", SpanMs: 3_600_000}, "invalid profile duration"},
		{startProfileService(t, nil), &pb.TakeProfileRequest{Kind: "heap"}, "only a server can request"},
	} {
		if _, err := fetchProfile(t, c.at, c.req); err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("TakeProfile(%v) returned %v, want an error that contains %q", c.req, err, c.want)
		}
	}
}

package audit

import (
	"context"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

func TestFailedRPCsAreLoggedWithFailureCategory(t *testing.T) {
	join := &pb.JoinRequest{TokenId: "hunter2", Secret: []byte("hunter2"), MemberId: "hunter2"}
	for _, c := range []struct {
		method string
		req    any
		kind   pb.ErrorKind
		want   string
	}{
		{pb.JoinService_Join_FullMethodName, join, pb.ErrorKind_ERROR_KIND_DENIED, "token"},
		{pb.JoinService_Join_FullMethodName, join, pb.ErrorKind_ERROR_KIND_INVALID, "token"},
		{pb.JoinService_Join_FullMethodName, join, pb.ErrorKind_ERROR_KIND_NOT_LEADER, ""},
		{pb.LoginService_Login_FullMethodName, &pb.LoginRequest{IdToken: "hunter2", AccessToken: "hunter2"}, pb.ErrorKind_ERROR_KIND_DENIED, "login"},
		{pb.ClusterService_GetJob_FullMethodName, &pb.GetJobRequest{JobId: "hunter2"}, pb.ErrorKind_ERROR_KIND_DENIED, "certificate"},
		{pb.ClusterService_GetJob_FullMethodName, &pb.GetJobRequest{}, pb.ErrorKind_ERROR_KIND_NOT_FOUND, ""},
	} {
		l := openTestLog(t, t.TempDir())
		unary, _ := Interceptors(l, fakeServer{})
		_, _ = unary(t.Context(), c.req, &grpc.UnaryServerInfo{FullMethod: c.method}, func(context.Context, any) (any, error) { return nil, fault.New(c.kind, "hunter2") })
		l.Close()
		result, err := l.Search(Query{})
		got := ""
		for _, call := range result.Calls {
			got += call.Line.AuthFailure
			if strings.Contains(string(call.Text), "hunter2") {
				t.Errorf("audit line = %s, want the client's secret text omitted", call.Text)
			}
		}
		if err != nil || got != c.want {
			t.Errorf("%s with %v: Search() returned AuthFailure %q and error %v, want %q", c.method, c.kind, got, err, c.want)
		}
	}
}

func TestAuthFailureFloodDoesNotEvictOtherEntries(t *testing.T) {
	const requests = 10_000
	dir := t.TempDir()
	l := Open(Config{Dir: dir, Log: slog.New(slog.DiscardHandler), DenialFlushTick: make(chan time.Time)})
	for i := range requests {
		l.RecordAuthFailure(fakeServer{}, "10.0.0.1", fmt.Sprint("method", i), FailureToken, "")
	}
	for i := range requests {
		l.RecordAuthFailure(fakeServer{}, fmt.Sprint("address", i), "HTTP", FailureToken, "")
	}
	l.RecordDenied(&Line{Time: formatTimestamp(1), Actor: "u-bob", Method: "SetQueues"})
	l.Close()

	var ignored QueryResult
	failures, _, _, err := l.searchFiles(kindAuth, Query{Limit: requests}, &ignored)
	counted, ofOneAddress := 0, 0
	for _, f := range failures {
		if counted += f.Line.Count; f.Line.Address == "10.0.0.1" {
			ofOneAddress++
		}
	}
	if err != nil || len(failures) != maxAuthFailureKeys+1 || ofOneAddress != maxAuthFailureKeysPerAddress+1 || counted != 2*requests {
		t.Errorf("the audit log has %d failure lines, %d for one address, counting %d failures (error %v), want %d, %d and %d", len(failures), ofOneAddress, counted, err, maxAuthFailureKeys+1, maxAuthFailureKeysPerAddress+1, 2*requests)
	}
	result, err := l.Search(Query{Limit: 10})
	lines, _, more := mergeReplies([]ServerReply{{Server: "s-1", Result: result}}, 10)
	if err != nil || len(lines) != 10 || !more || !strings.Contains(string(lines[0]), "u-bob") {
		t.Errorf("merged audit lines = %s, %v, want a full page of 10 that starts with u-bob's older denial", lines, err)
	}
}

package audit

import (
	"context"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"google.golang.org/grpc"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

type fakeServer struct{}

func (fakeServer) ServerID() string         { return "s-1" }
func (fakeServer) LocalState() *state.State { return state.New() }

// disconnectingStream is a server stream whose client disconnects as soon as it receives the exit
// code.
type disconnectingStream struct {
	grpc.ServerStream
	ctx    context.Context
	hangUp context.CancelFunc
}

func (h *disconnectingStream) Context() context.Context { return h.ctx }

func (h *disconnectingStream) RecvMsg(m any) error {
	m.(*pb.ExecInput).Input = &pb.ExecInput_Start{Start: &pb.ExecStart{JobId: "train-1", Command: []string{"true"}}}
	return nil
}

func (h *disconnectingStream) SendMsg(any) error {
	h.hangUp()
	return nil
}

func TestFinishedExecIsLoggedAsDoneDespiteDisconnect(t *testing.T) {
	dir := t.TempDir()
	log := Open(Config{Dir: dir, Log: slog.New(slog.DiscardHandler)})
	_, stream := Interceptors(log, fakeServer{})
	ctx, hangUp := context.WithCancel(t.Context())
	defer hangUp()
	err := stream(nil, &disconnectingStream{ctx: ctx, hangUp: hangUp}, &grpc.StreamServerInfo{FullMethod: pb.ClusterService_Exec_FullMethodName},
		func(_ any, ss grpc.ServerStream) error {
			if err := ss.RecvMsg(&pb.ExecInput{}); err != nil {
				return err
			}
			if err := ss.SendMsg(&pb.ExecOutput{Output: &pb.ExecOutput_End{End: &pb.ExecEnd{ExitCode: 3}}}); err != nil {
				return err
			}
			return ss.Context().Err()
		})
	if err == nil {
		t.Fatal("the stream handler returned nil after the client disconnected, want a context error")
	}
	log.Close()
	var text strings.Builder
	files, _ := filepath.Glob(filepath.Join(dir, "*"))
	for _, f := range files {
		b, _ := os.ReadFile(f)
		text.Write(b)
	}
	if got := text.String(); !strings.Contains(got, `"outcome":"done"`) || !strings.Contains(got, `"exit":3`) || strings.Contains(got, "timeout") {
		t.Errorf("the audit log lacks outcome \"done\" with exit code 3, or reports a timeout:\n%s", got)
	}
}

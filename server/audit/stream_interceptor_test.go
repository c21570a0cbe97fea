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

type server struct{}

func (server) ServerID() string         { return "s-1" }
func (server) LocalState() *state.State { return state.New() }

// hasty is a server stream whose client disconnects as soon as it receives the exit code.
type hasty struct {
	grpc.ServerStream
	ctx    context.Context
	hangUp context.CancelFunc
}

func (h *hasty) Context() context.Context { return h.ctx }

func (h *hasty) RecvMsg(m any) error {
	m.(*pb.ExecInput).Input = &pb.ExecInput_Start{Start: &pb.ExecStart{JobId: "train-1", Command: []string{"true"}}}
	return nil
}

func (h *hasty) SendMsg(any) error {
	h.hangUp()
	return nil
}

func TestFinishedExecIsLoggedAsDoneDespiteDisconnect(t *testing.T) {
	dir := t.TempDir()
	log := Open(Config{Dir: dir, Log: slog.New(slog.DiscardHandler)})
	_, stream := Interceptors(log, server{})
	ctx, hangUp := context.WithCancel(t.Context())
	defer hangUp()
	err := stream(nil, &hasty{ctx: ctx, hangUp: hangUp}, &grpc.StreamServerInfo{FullMethod: pb.ClusterService_Exec_FullMethodName},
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
		t.Fatal("the call has not noticed that its caller hung up")
	}
	log.Close()
	var text strings.Builder
	files, _ := filepath.Glob(filepath.Join(dir, "*"))
	for _, f := range files {
		b, _ := os.ReadFile(f)
		text.Write(b)
	}
	if got := text.String(); !strings.Contains(got, `"outcome":"done"`) || !strings.Contains(got, `"exit":3`) || strings.Contains(got, "timeout") {
		t.Errorf("the log has\n%s", got)
	}
}

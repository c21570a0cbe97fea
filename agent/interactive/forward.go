package interactive

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"strconv"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

// Limits for forwarded connections. A web page opens dozens of connections, most of them idle.
const (
	connectTimeout           = 5 * time.Second // timeout for connecting to the task's port
	maxForwardedConns        = 10_000          // per node
	maxForwardedConnsPerTask = 1_000
	initialReadBufferBytes   = 2 << 10 // read buffer size until a read fills the buffer
)

// Forward connects a client, through a server, to a port on which a process of the task listens.
// Ports of other processes on the host cannot be reached. If the port accepts no connection, the
// error names the field "port", from which a gateway concludes that the replica has exited.
func (s *Service) Forward(stream grpc.BidiStreamingServer[pb.ForwardInput, pb.ForwardOutput]) error {
	first, err := stream.Recv()
	if err != nil {
		return err
	}
	start := first.GetStart()
	if start == nil || start.Port < 1 || start.Port > 65535 {
		return fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "invalid port: must be from 1 to 65535").At("port", 0)
	}
	dir, done, err := s.admitSession(stream, start.TaskId, &s.connLimit, "forwarded connections")
	if err != nil {
		return err
	}
	defer done()
	addr, err := s.listeners.lookup(dir, int(start.Port))
	if err != nil {
		return fault.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "no process of task %s is listening on port %d of node %s: %w", start.TaskId, start.Port, s.site.NodeName, err).At("port", 0).
			Hint("start the program first; to check its log, run: llmos logs %s", jobIDFromTaskID(start.TaskId))
	}
	dialer := net.Dialer{Timeout: connectTimeout}
	conn, err := dialer.DialContext(stream.Context(), "tcp", net.JoinHostPort(addr, strconv.Itoa(int(start.Port))))
	if err != nil {
		return fault.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "cannot connect to port %d of task %s: %w", start.Port, start.TaskId, err).At("port", 0)
	}
	defer conn.Close()
	if err := stream.Send(&pb.ForwardOutput{Output: &pb.ForwardOutput_Connected{Connected: true}}); err != nil {
		return err
	}
	return proxyTCP(stream, conn.(*net.TCPConn), func() { s.idle.MarkActive(start.TaskId) })
}

// jobIDFromTaskID extracts the job ID from a task ID of the form <job>.e<epoch>.r<rank>.
func jobIDFromTaskID(taskID string) string {
	if at := strings.LastIndex(taskID, ".e"); at > 0 {
		return taskID[:at]
	}
	return taskID
}

// proxyTCP copies data in both directions until both sides have closed or one side fails.
func proxyTCP(stream grpc.BidiStreamingServer[pb.ForwardInput, pb.ForwardOutput], conn *net.TCPConn, used func()) error {
	ctx, cancel := context.WithCancel(stream.Context())
	defer cancel()
	stop := context.AfterFunc(ctx, func() { conn.Close() })
	defer stop()
	var inbound sync.WaitGroup
	inbound.Go(func() {
		for {
			in, err := stream.Recv()
			switch {
			case err != nil || in.GetDataEnd():
				if errors.Is(err, io.EOF) || err == nil {
					_ = conn.CloseWrite()
				} else {
					cancel()
				}
				return
			default:
				used()
				if _, err := conn.Write(in.GetData()); err != nil {
					return // the other direction reports the closed connection
				}
			}
		}
	})
	err := copyConnToStream(stream, conn, used)
	inbound.Wait()
	return err
}

func copyConnToStream(stream grpc.BidiStreamingServer[pb.ForwardInput, pb.ForwardOutput], conn net.Conn, used func()) error {
	for buf := make([]byte, initialReadBufferBytes); ; {
		n, err := conn.Read(buf)
		if n > 0 {
			used()
			if err := stream.Send(&pb.ForwardOutput{Output: &pb.ForwardOutput_Data{Data: append([]byte(nil), buf[:n]...)}}); err != nil {
				return fmt.Errorf("cannot send data to the client: %w", err)
			}
		}
		if err != nil {
			return stream.Send(&pb.ForwardOutput{Output: &pb.ForwardOutput_DataEnd{DataEnd: true}})
		}
		if n == initialReadBufferBytes {
			buf = make([]byte, maxMessageBytes)
		}
	}
}

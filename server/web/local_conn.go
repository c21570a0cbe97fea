package web

import (
	"cmp"
	"context"
	"io"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"

	pb "llmos/proto/llmos/v1"
)

// This file makes LocalInvoker a grpc.ClientConnInterface, so that an HTTP handler can use the
// generated clients. The calls have the rights of the HTTP request's caller.

// Invoke calls a unary method. It ignores the call options.
func (l *LocalInvoker) Invoke(ctx context.Context, method string, req, reply any, _ ...grpc.CallOption) error {
	resp, err := l.CallUnary(ctx, method, copyFrom(req))
	if err != nil {
		return err
	}
	proto.Merge(reply.(proto.Message), resp)
	return nil
}

func (ah *apiHandler) cluster() pb.ClusterServiceClient {
	return pb.NewClusterServiceClient(ah.services)
}

// copyFrom returns a function that fills a handler's request from req.
func copyFrom(req any) func(proto.Message) error {
	return func(m proto.Message) error {
		proto.Merge(m, req.(proto.Message))
		return nil
	}
}

// NewStream opens a server-streaming call. The caller must read the stream to its end or cancel ctx.
func (l *LocalInvoker) NewStream(ctx context.Context, _ *grpc.StreamDesc, method string, _ ...grpc.CallOption) (grpc.ClientStream, error) {
	return &localClientStream{ctx: ctx, invoker: l, method: method, responses: make(chan proto.Message)}, nil
}

// localClientStream implements grpc.ClientStream for a call with one request.
type localClientStream struct {
	ctx       context.Context
	invoker   *LocalInvoker
	method    string
	responses chan proto.Message
	err       error // the handler's result; valid after responses is closed
}

// SendMsg starts the handler.
func (s *localClientStream) SendMsg(m any) error {
	req := proto.Clone(m.(proto.Message))
	go func() {
		defer close(s.responses)
		s.err = s.invoker.CallServerStream(s.ctx, s.method, copyFrom(req), s.deliver)
	}()
	return nil
}

func (s *localClientStream) deliver(m proto.Message) error {
	select {
	case s.responses <- proto.Clone(m):
		return nil
	case <-s.ctx.Done():
		return s.ctx.Err()
	}
}

func (s *localClientStream) RecvMsg(m any) error {
	resp, open := <-s.responses
	if !open {
		return cmp.Or(s.err, io.EOF)
	}
	proto.Merge(m.(proto.Message), resp)
	return nil
}

func (s *localClientStream) Context() context.Context     { return s.ctx }
func (s *localClientStream) CloseSend() error             { return nil }
func (s *localClientStream) Header() (metadata.MD, error) { return metadata.MD{}, nil }
func (s *localClientStream) Trailer() metadata.MD         { return nil }

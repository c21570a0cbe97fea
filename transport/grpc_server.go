package transport

import (
	"context"
	"slices"

	"google.golang.org/grpc"
	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/proto"

	"llmos/proto/bounds"
)

// GRPCServer is a gRPC server that enforces the limits of package bounds. A request that exceeds a limit
// is not decoded, and reaches no interceptor or handler.
type GRPCServer struct{ *grpc.Server }

// NewGRPCServer returns a server with GRPCServerOptions and the given options.
func NewGRPCServer(opts ...grpc.ServerOption) *GRPCServer {
	limitStreams := grpc.StreamInterceptor(func(srv any, ss grpc.ServerStream, _ *grpc.StreamServerInfo, handler grpc.StreamHandler) error {
		return handler(srv, &boundedStream{ServerStream: ss})
	})
	return &GRPCServer{grpc.NewServer(slices.Concat(GRPCServerOptions(), []grpc.ServerOption{limitStreams}, opts)...)}
}

// RegisterService implements grpc.ServiceRegistrar. gRPC decodes a unary request before it calls any
// interceptor, so each method's handler is wrapped.
func (s *GRPCServer) RegisterService(desc *grpc.ServiceDesc, impl any) {
	bounded := *desc
	bounded.Methods = slices.Clone(desc.Methods)
	for i, method := range desc.Methods {
		bounded.Methods[i].Handler = func(srv any, ctx context.Context, receive func(any) error, next grpc.UnaryServerInterceptor) (any, error) {
			return method.Handler(srv, ctx, func(m any) error { return new(boundedRequest).receive(m, receive) }, next)
		}
	}
	s.Server.RegisterService(&bounded, impl)
}

type boundedStream struct {
	grpc.ServerStream
	request boundedRequest
}

// RecvMsg implements grpc.ServerStream.
func (s *boundedStream) RecvMsg(m any) error { return s.request.receive(m, s.ServerStream.RecvMsg) }

// boundedRequest passes a message to the codec. It keeps the result of decoding, because gRPC would
// replace an error of the codec with an internal error.
type boundedRequest struct {
	message proto.Message
	err     error
}

func (r *boundedRequest) receive(m any, receive func(any) error) error {
	r.message = m.(proto.Message)
	err := receive(r)
	r.message = nil
	if err != nil {
		return err
	}
	return r.err
}

// Unmarshal implements encoding.CodecV2.
func (c utf8Codec) Unmarshal(data mem.BufferSlice, v any) error {
	r, isBounded := v.(*boundedRequest)
	if !isBounded {
		return c.CodecV2.Unmarshal(data, v)
	}
	buffer := data.MaterializeToBuffer(mem.DefaultBufferPool())
	defer buffer.Free()
	r.err = bounds.Unmarshal(buffer.ReadOnlyData(), r.message)
	return nil
}

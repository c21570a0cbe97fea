package web

import (
	"context"
	"io"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"

	"llmos/proto/bounds"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

// This file calls gRPC handlers in process on behalf of HTTP requests. The calls pass through the
// same interceptors as network calls, so authorization and auditing are identical.
//
// The code is generic and has no per-method logic. A call's context identifies the caller; see
// transport.ContextWithPeer.

// LocalInvoker calls registered gRPC services in process, through the server's interceptors. All
// services and interceptors must be added before the first call.
type LocalInvoker struct {
	unary   []grpc.UnaryServerInterceptor
	stream  []grpc.StreamServerInterceptor
	methods map[string]registeredMethod
}

// registeredMethod is a gRPC method and the service implementation that handles it.
type registeredMethod struct {
	impl   any
	unary  *grpc.MethodDesc // nil for a streaming method
	stream *grpc.StreamDesc
}

// AddInterceptors appends a pair of interceptors. Interceptors run in the order in which they were
// added.
func (l *LocalInvoker) AddInterceptors(unary grpc.UnaryServerInterceptor, stream grpc.StreamServerInterceptor) {
	l.unary, l.stream = append(l.unary, unary), append(l.stream, stream)
}

// ServerOptions returns the options that install the same interceptors on a gRPC server.
func (l *LocalInvoker) ServerOptions() []grpc.ServerOption {
	return []grpc.ServerOption{grpc.ChainUnaryInterceptor(l.unary...), grpc.ChainStreamInterceptor(l.stream...)}
}

// TeeRegistrar returns a registrar that registers each service with both server and l.
func (l *LocalInvoker) TeeRegistrar(server grpc.ServiceRegistrar) grpc.ServiceRegistrar {
	return &teeRegistrar{l, server}
}

type teeRegistrar struct {
	local  *LocalInvoker
	server grpc.ServiceRegistrar
}

// RegisterService implements grpc.ServiceRegistrar.
func (r *teeRegistrar) RegisterService(desc *grpc.ServiceDesc, impl any) {
	r.server.RegisterService(desc, impl)
	if r.local.methods == nil {
		r.local.methods = map[string]registeredMethod{}
	}
	for i := range desc.Methods {
		r.local.methods["/"+desc.ServiceName+"/"+desc.Methods[i].MethodName] = registeredMethod{impl: impl, unary: &desc.Methods[i]}
	}
	for i := range desc.Streams {
		r.local.methods["/"+desc.ServiceName+"/"+desc.Streams[i].StreamName] = registeredMethod{impl: impl, stream: &desc.Streams[i]}
	}
}

// CallUnary calls the unary method with the given full name. read fills in the request.
func (l *LocalInvoker) CallUnary(ctx context.Context, name string, read func(proto.Message) error) (proto.Message, error) {
	m := l.methods[name]
	if m.unary == nil {
		return nil, methodLookupError(name)
	}
	ctx = grpc.NewContextWithServerTransportStream(ctx, localTransportStream(name))
	resp, err := m.unary.Handler(m.impl, ctx, func(in any) error { return readWithinLimits(in, read) }, l.runUnaryInterceptors)
	if err != nil {
		return nil, err
	}
	return resp.(proto.Message), nil
}

// readWithinLimits fills in a request, and applies the limits that a gRPC server would.
func readWithinLimits(request any, read func(proto.Message) error) error {
	m := request.(proto.Message)
	if err := read(m); err != nil {
		return err
	}
	return bounds.Check(m)
}

// runUnaryInterceptors runs handler inside the interceptor chain. The first interceptor is
// outermost.
func (l *LocalInvoker) runUnaryInterceptors(ctx context.Context, req any, info *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
	for i := len(l.unary) - 1; i >= 0; i-- {
		interceptor, next := l.unary[i], handler
		handler = func(ctx context.Context, req any) (any, error) { return interceptor(ctx, req, info, next) }
	}
	return handler(ctx, req)
}

// CallServerStream calls a server-streaming method. read fills in the request, and send receives
// each response. An error from send ends the call. send must not retain the message after
// returning.
func (l *LocalInvoker) CallServerStream(ctx context.Context, name string, read, send func(proto.Message) error) error {
	asked := false
	return l.callStream(ctx, name, false, func(m proto.Message) error {
		if asked {
			return io.EOF
		}
		asked = true
		return read(m)
	}, send)
}

// CallBidiStream calls a bidirectional streaming method. read fills in the next client message, or
// returns io.EOF at the end. read and send may be called concurrently.
func (l *LocalInvoker) CallBidiStream(ctx context.Context, name string, read, send func(proto.Message) error) error {
	return l.callStream(ctx, name, true, read, send)
}

func (l *LocalInvoker) callStream(ctx context.Context, name string, bidi bool, read, send func(proto.Message) error) error {
	m := l.methods[name]
	if m.stream == nil || m.stream.ClientStreams != bidi {
		return methodLookupError(name)
	}
	info := &grpc.StreamServerInfo{FullMethod: name, IsServerStream: true, IsClientStream: bidi}
	handler := m.stream.Handler
	for i := len(l.stream) - 1; i >= 0; i-- {
		interceptor, next := l.stream[i], handler
		handler = func(srv any, ss grpc.ServerStream) error { return interceptor(srv, ss, info, next) }
	}
	ctx = grpc.NewContextWithServerTransportStream(ctx, localTransportStream(name))
	return handler(m.impl, &localServerStream{ctx: ctx, read: read, send: send})
}

func methodLookupError(name string) error {
	return fault.New(pb.ErrorKind_ERROR_KIND_INTERNAL, "cannot call %s: no gRPC service implements this method with this call type", name)
}

// localServerStream implements grpc.ServerStream for an in-process call.
type localServerStream struct {
	ctx        context.Context
	read, send func(proto.Message) error
}

func (s *localServerStream) Context() context.Context { return s.ctx }
func (s *localServerStream) RecvMsg(m any) error      { return readWithinLimits(m, s.read) }
func (s *localServerStream) SendMsg(m any) error      { return s.send(m.(proto.Message)) }

// Headers and trailers are discarded, because in-process callers do not read them.
func (s *localServerStream) SetHeader(metadata.MD) error  { return nil }
func (s *localServerStream) SendHeader(metadata.MD) error { return nil }
func (s *localServerStream) SetTrailer(metadata.MD)       {}

// localTransportStream implements grpc.ServerTransportStream so that grpc.Method returns the method
// name.
type localTransportStream string

func (s localTransportStream) Method() string             { return string(s) }
func (localTransportStream) SetHeader(metadata.MD) error  { return nil }
func (localTransportStream) SendHeader(metadata.MD) error { return nil }
func (localTransportStream) SetTrailer(metadata.MD) error { return nil }

package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httputil"
	"net/url"
	"os"
	"os/signal"
	"runtime/pprof"
	"syscall"

	pb "llmos/proto/llmos/v1"
	"llmos/server/gateway"
	"llmos/server/gateway/http1"
	"llmos/server/gateway/routes"
)

// responseBody is the replica's response to every non-streaming request.
const responseBody = `{"id":"chatcmpl-1","object":"chat.completion","created":1,"model":"null","choices":[{"index":0,"message":{"role":"assistant","content":"Yes."},"finish_reason":"stop"}],"usage":{"prompt_tokens":250,"total_tokens":252,"completion_tokens":2}}`

// tokenEvent is one event of the replica's streaming responses.
const tokenEvent = `data: {"id":"chatcmpl-1","object":"chat.completion.chunk","created":1,"model":"null","choices":[{"index":0,"delta":{"content":" yes"},"finish_reason":null}]}` + "\n\n"

var benchKey, benchRecord = routes.NewAccessKey(make([]byte, routes.KeyIDBytes+routes.KeySecretBytes))

// runRole runs one of the measured child processes until it receives SIGTERM.
func runRole(role string, args []string) error {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	listen := args[0]
	if role == "replica" {
		return runReplica(ctx, listen)
	}
	backend := args[1]
	if role == "go" {
		return runReverseProxy(ctx, listen, backend)
	}
	if path := os.Getenv("BENCH_PROFILE"); path != "" { // optional CPU profile of the gateway
		f, err := os.Create(path)
		if err != nil {
			return err
		}
		if err := pprof.StartCPUProfile(f); err != nil {
			return err
		}
		defer pprof.StopCPUProfile()
	}
	g, err := gateway.Listen(gateway.Config{Listen: listen, Log: slog.New(slog.DiscardHandler)})
	if err != nil {
		return err
	}
	g.SetRoutes(&pb.ServiceRoutes{Index: 1, Keys: []*pb.AccessKey{benchRecord}, Routes: []*pb.ServiceRoute{{
		JobId: "null-1", Name: "null", Queue: "default", Models: []string{"null"}, Service: &pb.ServiceSpec{Engine: "vllm"},
		Endpoints: []*pb.Endpoint{{JobId: "null-1_0", Addr: backend, Ready: true}},
	}}})
	return g.Run(ctx)
}

// runReverseProxy runs the reverse proxy of Go's standard library.
func runReverseProxy(ctx context.Context, listen, backend string) error {
	p := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: backend})
	p.Transport = &http.Transport{MaxIdleConnsPerHost: 1000, DisableCompression: true}
	p.FlushInterval = -1
	s := &http.Server{Addr: listen, Handler: p}
	defer context.AfterFunc(ctx, func() { _ = s.Close() })()
	if err := s.ListenAndServe(); !errors.Is(err, http.ErrServerClosed) {
		return err
	}
	return nil
}

// runReplica runs a replica that responds as fast as possible.
func runReplica(ctx context.Context, listen string) error {
	l, err := net.Listen("tcp", listen)
	if err != nil {
		return err
	}
	defer context.AfterFunc(ctx, func() { _ = l.Close() })()
	for {
		nc, err := l.Accept()
		if ctx.Err() != nil {
			return nil
		}
		if err != nil {
			return err
		}
		go func() {
			defer nc.Close()
			if err := serveConn(nc); err != nil && err != io.EOF {
				fmt.Fprintln(os.Stderr, "replica:", err)
			}
		}()
	}
}

func serveConn(nc net.Conn) error {
	const head = "HTTP/1.1 200 OK\r\nServer: null\r\nContent-Type: "
	full := []byte(head + fmt.Sprintf("application/json\r\nContent-Length: %d\r\n\r\n", len(responseBody)) + responseBody)
	begin := []byte(head + "text/event-stream\r\nTransfer-Encoding: chunked\r\n\r\n")
	event := []byte(fmt.Sprintf("%x\r\n%s\r\n", len(tokenEvent), tokenEvent))
	buf := make([]byte, 8<<10)
	var req http1.Request
	for {
		n, end := 0, 0
		for end == 0 || n < end+int(req.Body.Length) {
			more, err := nc.Read(buf[n:])
			if err != nil {
				return err
			}
			n += more
			if end == 0 {
				if end, _, err = http1.FindHeadEnd(buf[:n], 0); err != nil {
					return err
				}
				if end > 0 {
					if err := req.Parse(buf[:end]); err != nil {
						return err
					}
					buf = append(buf, make([]byte, max(end+int(req.Body.Length)-len(buf), 0))...)
				}
			}
		}
		if string(req.Target) != "/v1/chat/completions" {
			if err := respondToPeer(nc, string(req.Target)); err != nil {
				return err
			}
			continue
		}
		options := buf[max(end, n-64):n] // follow the prompt
		if !bytes.Contains(options, []byte(`"stream":true`)) {
			if _, err := nc.Write(full); err != nil {
				return err
			}
			continue
		}
		if _, err := nc.Write(append(begin[:len(begin):len(begin)], event...)); err != nil {
			return err
		}
		if bytes.Contains(options, []byte(`"idle":true`)) {
			_, err := nc.Read(buf) // block until the client disconnects
			return err
		}
		for range 3 {
			if _, err := nc.Write(event); err != nil {
				return err
			}
		}
		if _, err := nc.Write([]byte("e\r\ndata: [DONE]\n\n\r\n0\r\n\r\n")); err != nil {
			return err
		}
	}
}

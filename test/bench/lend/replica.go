package main

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/signal"
	"sync/atomic"
	"syscall"
	"time"

	"llmos/proto/util/ctxtime"
)

// Parameters of a replica, which simulates an inference engine with a small model.
const (
	loadTime          = 2 * time.Second
	requestTime       = time.Second
	slots             = 4 // concurrent requests; further requests are queued
	heartbeatInterval = 200 * time.Millisecond
)

// runReplica runs one replica of the service. The replica returns a fixed response to every
// completion request.
func runReplica() error {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	t, err := newActivityWriter()
	if err != nil {
		return err
	}
	t.write(event{})
	if ctxtime.Sleep(ctx, loadTime) != nil {
		return nil
	}
	var busy atomic.Int32
	room := make(chan struct{}, slots)
	server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/health" {
			return
		}
		busy.Add(1)
		defer busy.Add(-1)
		room <- struct{}{}
		time.Sleep(requestTime)
		<-room
		w.Header().Set("Content-Type", "application/json")
		fmt.Fprintf(w, `{"object":"text_completion","model":%q,"choices":[{"index":0,"text":"42","finish_reason":"stop"}],"usage":{"prompt_tokens":5,"completion_tokens":40,"total_tokens":45}}`, serviceName)
	})}
	listener, err := net.Listen("tcp", net.JoinHostPort(os.Getenv("LLMOS_HOST"), os.Getenv("LLMOS_PORT_HTTP")))
	if err != nil {
		return err
	}
	over := make(chan struct{})
	go func() {
		defer close(over)
		t.write(event{Ready: true})
		for ctx.Err() == nil {
			time.Sleep(heartbeatInterval)
			t.write(event{Busy: int(busy.Load())})
		}
		_ = server.Shutdown(context.Background()) // llmos has already drained the replica, so no timeout is needed
	}()
	if err := server.Serve(listener); err != http.ErrServerClosed {
		return err
	}
	<-over
	return nil
}

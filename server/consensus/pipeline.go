package consensus

import (
	"sync"

	"github.com/hashicorp/raft"
)

// appendPipeline wraps a raft.AppendPipeline and closes the pipeline after the first rejected
// request. The Raft library (1.7.3) stops reading responses after a rejection. By then the library
// may have sent two more requests, and the second blocks forever. The follower would get heartbeats
// but no entries for the rest of the term, and Raft could not shut down (hashicorp/raft#612,
// grafana/pyroscope#5518).
type appendPipeline struct {
	raft.AppendPipeline
	responses chan raft.AppendFuture
	closed    chan struct{}
	closeOnce sync.Once
}

// AppendEntriesPipeline opens a connection that sends entries without waiting for earlier
// responses. See appendPipeline.
func (t *Transport) AppendEntriesPipeline(id raft.ServerID, addr raft.ServerAddress) (raft.AppendPipeline, error) {
	inner, err := t.NetworkTransport.AppendEntriesPipeline(id, addr)
	if err != nil {
		return nil, err
	}
	p := &appendPipeline{AppendPipeline: inner, responses: make(chan raft.AppendFuture), closed: make(chan struct{})}
	go p.forwardResponses(t.waitEntriesDurable)
	return p, nil
}

// forwardResponses passes responses to Raft, up to and including the first rejection. A failed RPC
// has an empty response, which counts as a rejection.
func (p *appendPipeline) forwardResponses(waitDurable func(*raft.AppendEntriesRequest) error) {
	defer p.Close()
	for {
		var call raft.AppendFuture
		select {
		case call = <-p.AppendPipeline.Consumer():
		case <-p.closed:
			return
		}
		if waitDurable(call.Request()) != nil {
			return
		}
		last := !call.Response().Success || call.Response().Term > call.Request().Term
		select {
		case p.responses <- call:
		case <-p.closed:
			return
		}
		if last {
			return
		}
	}
}

// Consumer returns the channel of completed requests.
func (p *appendPipeline) Consumer() <-chan raft.AppendFuture { return p.responses }

// Close closes the connection and aborts pending requests.
func (p *appendPipeline) Close() error {
	p.closeOnce.Do(func() { close(p.closed) })
	return p.AppendPipeline.Close()
}

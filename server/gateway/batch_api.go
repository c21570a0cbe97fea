package gateway

import (
	"net"

	"llmos/server/gateway/http1"
)

// serveFilesAndBatches authenticates a Files or Batch API request and passes the request to the
// batch server.
func (ex *exchange) serveFilesAndBatches() error {
	client, err := ex.g.authenticate(ex.g.table.Load(), ex.c)
	if err != nil {
		return err
	}
	return ex.g.batchServer.HandleRequest(batchClientConn{ex}, &ex.c.req, client.keyID())
}

// batchClientConn adapts an exchange to the client connection interface of package batch.
type batchClientConn struct{ x *exchange }

func (c batchClientConn) Read(to []byte) (int, error) { return c.x.c.readBody(to) }

func (c batchClientConn) Write(b []byte) (int, error) { return len(b), c.x.c.write(b) }

func (c batchClientConn) WriteHead(status int, length int64, fields []http1.Field) error {
	c.x.responseStarted = true
	return c.x.c.write(c.x.c.appendResponseHead(nil, status, length, fields))
}

// dialInProcess returns an in-memory connection to the gateway. Requests on the connection are
// preauthenticated as the API key whose ID is key.
func (g *Gateway) dialInProcess(key string) (net.Conn, error) {
	client, nc := net.Pipe()
	c := newClientConn(g, nc)
	c.preauthKeyID, c.remoteHost = &key, "127.0.0.1"
	g.mu.Lock() // ensures that drainConns waits for every connection accepted here
	defer g.mu.Unlock()
	if g.draining.Load() {
		return nil, net.ErrClosed
	}
	g.serving.Go(c.serve)
	return client, nil
}

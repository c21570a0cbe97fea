package exec

import (
	"bufio"
	"encoding/json"
	"net"
	"path/filepath"
	"time"
)

// maxTasksPerShim limits shim reuse, because the counter in cgroup.NextGroupName has three digits.
const maxTasksPerShim = 1000

// agentConn is the shim's end of the socket inherited from the agent. The agent sends a task
// directory, then control requests for that task. After the shim reports that it is idle, the agent
// may send the next directory. A request always applies to the task that precedes the request on
// the connection, so a late request cannot affect the next task.
type agentConn struct {
	conn   net.Conn
	tasks  chan *shim    // closed when the agent disconnects
	closed chan struct{} // also closed when the agent disconnects
}

// newAgentConn starts a goroutine that reads c until the connection ends. For each task directory
// received, the goroutine calls take to create the shim state for that task.
func newAgentConn(c net.Conn, take func(dir string) *shim) *agentConn {
	d := &agentConn{conn: c, tasks: make(chan *shim), closed: make(chan struct{})}
	go func() {
		defer close(d.tasks)
		defer close(d.closed)
		var s *shim
		for lines := bufio.NewScanner(c); lines.Scan(); {
			var o controlRequest
			if path := lines.Text(); filepath.IsAbs(path) {
				s = take(path)
				d.tasks <- s
			} else if s != nil && json.Unmarshal(lines.Bytes(), &o) == nil {
				s.handleRequest(o)
			}
		}
	}()
	return d
}

// reportIdle notifies the agent that the shim can accept another task.
func (c *agentConn) reportIdle() {
	_ = c.conn.SetWriteDeadline(time.Now().Add(peerIOTimeout))
	_, _ = c.conn.Write([]byte(idleMessage + "\n")) // the reader detects a broken connection
}

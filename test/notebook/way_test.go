package notebook

import (
	"net"
	"sync"
)

// way is a TCP proxy that can simulate a network outage. During the outage, it drops all traffic
// without closing connections. When the outage ends, it discards the old connections, as a NAT
// router would.
type way struct {
	net.Listener
	to   string
	mu   sync.Mutex
	mute chan struct{} // closed when the outage ends; nil if there is no outage
	open map[net.Conn]bool
}

func listen(to string) (*way, error) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, err
	}
	w := &way{Listener: l, to: to, open: map[net.Conn]bool{}}
	go w.serve()
	return w, nil
}

func (w *way) addr() string { return w.Addr().String() }

func (w *way) close() {
	w.Close()
	w.silence(false)
}

func (w *way) serve() {
	for {
		c, err := w.Accept()
		if err != nil {
			return
		}
		go w.join(c)
	}
}

func (w *way) join(from net.Conn) {
	w.wait()
	to, err := net.Dial("tcp", w.to)
	if err != nil {
		from.Close()
		return
	}
	w.mu.Lock()
	w.open[from], w.open[to] = true, true
	w.mu.Unlock()
	go w.pass(from, to)
	w.pass(to, from)
}

func (w *way) pass(from, to net.Conn) {
	defer from.Close()
	defer to.Close()
	for buf := make([]byte, 32<<10); ; {
		n, err := from.Read(buf)
		w.wait()
		if _, failed := to.Write(buf[:n]); err != nil || failed != nil {
			return
		}
	}
}

func (w *way) wait() {
	w.mu.Lock()
	mute := w.mute
	w.mu.Unlock()
	if mute != nil {
		<-mute
	}
}

// silence starts or ends a simulated network outage.
func (w *way) silence(on bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if on {
		w.mute = make(chan struct{})
		return
	}
	for c := range w.open {
		c.Close()
	}
	clear(w.open)
	if w.mute != nil {
		close(w.mute)
		w.mute = nil
	}
}

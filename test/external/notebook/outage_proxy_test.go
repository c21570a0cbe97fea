package notebook

import (
	"net"
	"sync"
)

// outageProxy is a TCP proxy that can simulate a network outage. During the outage, it drops all
// traffic without closing connections. When the outage ends, it discards the old connections, as a
// NAT router would.
type outageProxy struct {
	net.Listener
	to        string
	mu        sync.Mutex
	outageEnd chan struct{} // closed when the outage ends; nil if there is no outage
	open      map[net.Conn]bool
}

func startOutageProxy(to string) (*outageProxy, error) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, err
	}
	p := &outageProxy{Listener: l, to: to, open: map[net.Conn]bool{}}
	go p.serve()
	return p, nil
}

func (p *outageProxy) addr() string { return p.Addr().String() }

func (p *outageProxy) close() {
	p.Close()
	p.setOutage(false)
}

func (p *outageProxy) serve() {
	for {
		c, err := p.Accept()
		if err != nil {
			return
		}
		go p.connectToTarget(c)
	}
}

func (p *outageProxy) connectToTarget(from net.Conn) {
	p.waitForOutageEnd()
	to, err := net.Dial("tcp", p.to)
	if err != nil {
		from.Close()
		return
	}
	p.mu.Lock()
	p.open[from], p.open[to] = true, true
	p.mu.Unlock()
	go p.forwardBytes(from, to)
	p.forwardBytes(to, from)
}

func (p *outageProxy) forwardBytes(from, to net.Conn) {
	defer from.Close()
	defer to.Close()
	for buf := make([]byte, 32<<10); ; {
		n, err := from.Read(buf)
		p.waitForOutageEnd()
		if _, failed := to.Write(buf[:n]); err != nil || failed != nil {
			return
		}
	}
}

func (p *outageProxy) waitForOutageEnd() {
	p.mu.Lock()
	outageEnd := p.outageEnd
	p.mu.Unlock()
	if outageEnd != nil {
		<-outageEnd
	}
}

// setOutage starts or ends a simulated network outage.
func (p *outageProxy) setOutage(on bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if on {
		p.outageEnd = make(chan struct{})
		return
	}
	for c := range p.open {
		c.Close()
	}
	clear(p.open)
	if p.outageEnd != nil {
		close(p.outageEnd)
		p.outageEnd = nil
	}
}

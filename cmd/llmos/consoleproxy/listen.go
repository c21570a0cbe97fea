package consoleproxy

import (
	"errors"
	"net"
	"runtime"
	"syscall"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

// DefaultPort is the port on which the proxy listens unless the port is in use.
const DefaultPort = "7382"

// ListenLoopback listens on addr, which must be a loopback address. If addr is empty, it uses
// DefaultPort and falls back to a free port.
func ListenLoopback(addr string) (net.Listener, error) {
	explicit := addr != ""
	if !explicit {
		addr = net.JoinHostPort("127.0.0.1", DefaultPort)
	}
	host, _, err := net.SplitHostPort(addr)
	if err != nil || host != "localhost" && !net.ParseIP(host).IsLoopback() {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "invalid console address %s: must be a loopback address with a port", fault.Quoted(addr)).
			Hint("use an address such as 127.0.0.1:%s; on other addresses, the browser's traffic would be visible on the network", DefaultPort).At("--listen", 0)
	}
	l, err := net.Listen("tcp", addr)
	if !explicit && (errors.Is(err, syscall.EADDRINUSE) || err != nil && runtime.GOOS == "windows") { // Windows has other codes, and also reserves ports
		l, err = net.Listen("tcp", net.JoinHostPort("127.0.0.1", "0"))
	}
	if err != nil {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "the console cannot listen on %s: %w", addr, err).Hint("choose another address with --listen")
	}
	return l, nil
}

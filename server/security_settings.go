package server

import (
	"os"
	"os/user"
	"strconv"
	"strings"
	"sync"

	pb "llmos/proto/llmos/v1"
)

// hostIdentity identifies the machine and the Unix user of this process.
type hostIdentity struct{ name, bootID, unixUser string }

// localHost returns the identity of this process. A value that cannot be read is empty.
var localHost = sync.OnceValue(func() hostIdentity {
	name, _ := os.Hostname()
	bootID, _ := os.ReadFile("/proc/sys/kernel/random/boot_id")
	h := hostIdentity{name: name, bootID: strings.TrimSpace(string(bootID)), unixUser: strconv.Itoa(os.Geteuid())}
	if u, err := user.LookupId(h.unixUser); err == nil {
		h.unixUser = u.Username
	}
	return h
})

// securitySettings returns the settings of this server that `llmos security check` inspects.
func (s *Server) securitySettings() *pb.ServerSecurity {
	host := localHost()
	out := &pb.ServerSecurity{Host: host.name, BootId: host.bootID, UnixUser: host.unixUser,
		MetricsWithoutToken: s.cfg.MetricsAddr != "" && s.cfg.MetricsToken == "", UnencryptedTransfers: s.cfg.UnencryptedTransfers}
	if s.gateway != nil {
		out.GatewayAddr, out.GatewayUrl = s.gateway.Addr(), s.gateway.URL()
		out.GatewayTls, out.GatewayKeysOptional = s.gateway.RequiresTLS(), len(s.cfg.Gateway.KeylessUIDs) > 0
	}
	return out
}

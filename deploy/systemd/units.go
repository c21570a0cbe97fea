// Package systemd embeds the systemd units for servers and agents. Distribution packages install
// the units unchanged, and cmd/llmos/daemon/daemonutil writes them on hosts without such a package.
package systemd

import "embed"

// Units contains llmos-server.service, llmos-agent.service and llmos-agent-leave.service.
//
//go:embed *.service
var Units embed.FS

package agent

import (
	"llmos/agent/content"
	"llmos/agent/hooks"
	"llmos/agent/interactive"
	"llmos/agent/logstore"
	"llmos/agent/nodestatus"
	pb "llmos/proto/llmos/v1"
)

// These aliases give the services distinct field names when embedded in agentService.
type (
	contentService     = content.Service
	interactiveService = interactive.Service
	linkService        = nodestatus.LinkProbeService
	logService         = logstore.Service
	deviceService      = nodestatus.DeviceService
)

// unimplementedRPCs embeds the default RPC methods one level deeper than the services, so that the
// services' methods take precedence.
type unimplementedRPCs struct {
	pb.UnimplementedAgentServiceServer
}

// agentService implements pb.AgentServiceServer.
type agentService struct {
	unimplementedRPCs
	*contentService
	*interactiveService
	*linkService
	*logService
	*deviceService
	*leaderAnnouncer
	*gangLists
	hooks *hooks.Manager
}

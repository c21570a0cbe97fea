package nodestatus

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"runtime"
	"time"

	"google.golang.org/protobuf/proto"

	"llmos/agent/exec/container"
	pb "llmos/proto/llmos/v1"
)

const (
	// Timeout for the first runtime query, which delays agent startup.
	runtimeInitialTimeout = 3 * time.Second
	runtimeQueryTimeout   = 15 * time.Second // timeout for periodic runtime queries
	// Socket checks between runtime queries while the sockets are unchanged.
	ticksPerRuntimeQuery = 4
	runtimeRetryInterval = time.Second // time between queries while the runtime is down
)

// RuntimeMonitor keeps the container runtime status in the node record up to date.
type RuntimeMonitor struct {
	socket      string // runtime socket; empty means the default locations
	node        *NodeRecord
	log         *slog.Logger
	onRecovered func() // called when the runtime becomes available again

	// Runs image files, and all images if the host has no other runtime.
	apptainer     container.DetectedApptainer
	apptainerPath string // ApptainerFingerprint at the last detection

	// Reports whether the agent's sandbox can give the node's GPUs to images; nil if it runs no images.
	canAttachGPUs func() bool

	lastSockets     string // RuntimeSocketFingerprint at the last query
	ticksSinceQuery int
	// Closed when the runtime disconnects; nil if it is down or not watched.
	disconnected <-chan struct{}
}

// NewRuntimeMonitor returns a RuntimeMonitor after querying the runtime once.
func NewRuntimeMonitor(ctx context.Context, socket string, node *NodeRecord, log *slog.Logger) *RuntimeMonitor {
	w := &RuntimeMonitor{socket: socket, node: node, log: log}
	w.refreshRuntimeStatus(ctx, runtimeInitialTimeout, false)
	return w
}

// EnableSandbox makes the node run imported images whenever canAttachGPUs is true. Call it before Run.
func (m *RuntimeMonitor) EnableSandbox(canAttachGPUs func() bool) {
	m.canAttachGPUs = canAttachGPUs
	now := cmp.Or(proto.CloneOf(m.node.Current().GetEngine()), &pb.ContainerEngine{})
	if now.SandboxArchitecture = m.sandboxArchitecture(); now.SandboxArchitecture == "" {
		m.log.Warn("images need a container runtime on this node, because a GPU has no CDI specification; " +
			"to create one, run: nvidia-ctk cdi generate --output=/etc/cdi/nvidia.yaml")
	}
	m.node.Update(func(n *pb.Node) { n.Engine = now })
}

func (m *RuntimeMonitor) sandboxArchitecture() string {
	if m.canAttachGPUs == nil || !m.canAttachGPUs() {
		return ""
	}
	return runtime.GOARCH
}

// Run monitors the runtime until ctx is canceled. It checks the sockets every interval. It queries
// the runtime when they change, after a failed query, and every ticksPerRuntimeQuery intervals. A
// Docker outage is detected immediately. The recovery of any runtime is detected within about two
// seconds and triggers onRecovered.
func (m *RuntimeMonitor) Run(ctx context.Context, interval time.Duration, onRecovered func()) {
	m.onRecovered = onRecovered
	tick := time.NewTicker(interval)
	defer tick.Stop()
	for {
		n, _ := m.node.Watch()
		// Podman's service is socket-activated and exits when idle.
		if m.disconnected == nil && n.GetEngine().GetKind() == "docker" {
			var err error
			if m.disconnected, err = container.WatchRuntimeDisconnect(ctx, n.GetEngine().GetSocket()); err != nil {
				// Docker has stopped since the last query.
				m.refreshRuntimeStatus(ctx, runtimeInitialTimeout, true)
				n, _ = m.node.Watch()
			}
		}
		var retry <-chan time.Time
		if isRuntimeDown(n) {
			retry = time.After(min(runtimeRetryInterval, interval))
		}
		select {
		case <-ctx.Done():
			return
		case <-m.disconnected:
			m.disconnected = nil
			m.refreshRuntimeStatus(ctx, runtimeInitialTimeout, true)
			select { // avoid a busy loop if the runtime drops every connection
			case <-ctx.Done():
			case <-time.After(runtimeRetryInterval):
			}
			continue
		case <-retry:
			m.refreshRuntimeStatus(ctx, runtimeQueryTimeout, false)
			continue
		case <-tick.C:
		}
		n, _ = m.node.Watch()
		sockets := container.RuntimeSocketFingerprint(m.socket)
		if m.ticksSinceQuery++; sockets != m.lastSockets || m.ticksSinceQuery >= ticksPerRuntimeQuery || sockets != "" && n.GetEngine().GetKind() == "" {
			m.refreshRuntimeStatus(ctx, runtimeQueryTimeout, false)
		}
	}
}

// isRuntimeDown reports whether the node had a container runtime that is now unavailable.
func isRuntimeDown(n *pb.Node) bool {
	return n.GetEngine().GetKind() == "" && n.GetEngine().GetSocket() != ""
}

// refreshRuntimeStatus queries the runtime and updates the node record. A timeout does not mark a
// known runtime as down unless disconnected is true.
func (m *RuntimeMonitor) refreshRuntimeStatus(ctx context.Context, timeout time.Duration, disconnected bool) {
	timeoutCtx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	m.lastSockets, m.ticksSinceQuery = container.RuntimeSocketFingerprint(m.socket), 0
	found, err := container.DetectRuntime(timeoutCtx, m.socket)
	n, _ := m.node.Watch()
	if ctx.Err() != nil || errors.Is(err, context.DeadlineExceeded) && n.GetEngine().GetKind() != "" && !disconnected {
		return
	}
	if found.Socket == "" { // the runtime may remove its socket while it restarts
		found.Socket = n.GetEngine().GetSocket()
	}
	now := &pb.ContainerEngine{Kind: found.Kind, Version: found.Version, Api: found.API, Socket: found.Socket, Cdi: found.CDI, NvidiaRuntime: found.NVIDIARuntime}
	m.detectApptainer(timeoutCtx, now)
	now.SandboxArchitecture = m.sandboxArchitecture()
	if err == nil && (disconnected || n.GetEngine().GetKind() == "") && m.onRecovered != nil {
		defer m.onRecovered()
	}
	if proto.Equal(now, n.GetEngine()) {
		return
	}
	switch {
	case now.Kind != "":
		m.log.Info("container runtime detected", "engine", now.Kind, "version", now.Version, "socket", now.Socket, "files", now.FileRunner)
	case n.GetEngine().GetKind() != "" || !errors.Is(err, container.ErrNoRuntime):
		m.log.Warn("container runtime is unavailable; this node does not accept tasks that need it", "error", err)
	}
	m.node.Update(func(n *pb.Node) { n.Engine = now })
}

// detectApptainer adds the host's Apptainer installation to now. Apptainer becomes the main runtime
// only if no other runtime was ever found, because a runtime that is down is expected to return.
func (m *RuntimeMonitor) detectApptainer(ctx context.Context, now *pb.ContainerEngine) {
	if apptainerPath := container.ApptainerFingerprint(); apptainerPath != m.apptainerPath {
		found, err := container.DetectApptainer(ctx)
		if err != nil {
			m.log.Warn("Apptainer is unusable; this node cannot run image files", "error", err)
		}
		m.apptainer, m.apptainerPath = found, apptainerPath
	}
	if now.FileRunner = m.apptainer.Path; now.Kind == "" && now.Socket == "" {
		now.Kind, now.Version = m.apptainer.Kind, m.apptainer.Version
	}
}

package agent

import (
	"cmp"
	"context"
	"log/slog"
	"maps"
	"net"
	"os"
	"path/filepath"
	"slices"
	"time"

	"google.golang.org/grpc"

	"llmos/agent/checkpoint"
	"llmos/agent/content"
	"llmos/agent/content/restore"
	"llmos/agent/content/save"
	"llmos/agent/departure"
	"llmos/agent/device"
	"llmos/agent/device/nvidia"
	"llmos/agent/exec"
	"llmos/agent/exec/procfs"
	"llmos/agent/health"
	"llmos/agent/interactive"
	"llmos/agent/journal"
	"llmos/agent/logstore"
	"llmos/agent/nodestatus"
	"llmos/agent/resourcepolicy"
	"llmos/agent/serverconn"
	"llmos/agent/shimbinary"
	"llmos/agent/taskapi"
	"llmos/agent/taskenv"
	"llmos/agent/taskfs"
	"llmos/agent/tasknet"
	"llmos/agent/volume"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/transport"
	"llmos/transport/gossip"
	"llmos/transport/objstore"
	"llmos/transport/pprofservice"
)

// components holds the subsystems of a running agent.
type components struct {
	cfg               Config
	dataDir           *dataDir
	site              taskenv.Site
	port              *transport.Port
	gossip            *gossip.Gossip // nil if gossip is disabled
	driver            *exec.Driver
	devices           *nodestatus.Monitor
	inventoryChanges  <-chan device.Inventory
	runtimeMonitor    *nodestatus.RuntimeMonitor
	content           *content.Manager
	transfers         *content.Service
	logs              *logstore.Replicator
	linkMonitor       nodestatus.LinkMonitor
	supervisor        *supervisor
	sessions          *sessionManager
	departure         *departureMonitor
	localData         *localDataMonitor
	taskNetwork       *taskNetworkReporter
	reachability      *serverconn.ReachabilityMonitor
	discovery         *serverDiscovery
	server            *transport.GRPCServer
	tokenRejected     bool      // the servers rejected Config.Token; accessed only by the session loop
	lastRejoinWarning time.Time // accessed only by the session loop
}

// buildComponents creates the agent's subsystems in dependency order. The only loop that it starts
// is the device watcher.
func (a *Agent) buildComponents(ctx context.Context, port *transport.Port, addr string, j *journal.Journal) (*components, error) {
	cfg, data, id := a.cfg, a.dataDir, a.dataDir.id.MemberID
	reserveTaskPorts(cfg)
	probers, err := cfg.deviceProbers(id)
	if err != nil {
		return nil, err
	}
	inventory, changes, err := device.Watch(ctx, id, probers, cfg.inventoryInterval(), cfg.Log)
	if err != nil {
		return nil, err
	}
	events, outbox, rates, idleTracker := newEventQueue(), serverconn.NewOutbox(), nodestatus.NewLinkRates(time.Now), interactive.NewIdleTracker(time.Now)
	caches, err := openTaskCaches(cfg, data)
	if err != nil {
		return nil, err
	}
	paths := newPathGuard()
	putSample := func(s *pb.NodeSample) { outbox.PutNodeSample(paths.addBlockedPaths(s)) }
	devices := nodestatus.NewMonitor(nodestatus.MonitorOptions{Node: nodeFromConfig(cfg, data, addr), InitialInventory: inventory, Dir: data.Dir,
		CPUMilli: cfg.CPUMilli, MemoryBytes: cfg.MemoryBytes, TaskDiskBytes: cfg.DiskBytes, CacheBytes: caches.QuotaOnFilesystem(data.Path()), XIDs: cfg.XIDs, ForeignMemoryBytes: cfg.ForeignMemoryBytes, AllowMIG: cfg.AllowMIG,
		Probers: probers, Links: rates, OnDevicesFailed: func(orders []health.StopOrder) { events.post(devicesFailedEvent{orders}) }, OnSample: putSample, Log: cfg.Log})
	engine := nodestatus.NewRuntimeMonitor(ctx, cfg.RuntimeSocket, devices.Record, cfg.Log)
	site := newTaskSite(cfg, data, devices.Record)
	site.Caches, site.ShortLinkDir, site.ProcessDirs = caches, taskenv.MakeShortLinkDir(), &taskenv.ProcessDirIndex{}
	host, _, _ := net.SplitHostPort(addr)
	network := &tasknet.Monitor{Config: tasknet.Config{AgentHost: host, TaskNetwork: cfg.TaskNetwork, TaskEnv: cfg.TaskEnv}}
	site.Network = network.Host
	site.CanMountWorkdir = taskenv.ProbeWorkdirMount(site.ShortLinkDir)
	site.MIGCapabilityFiles = func(id string) ([]string, error) { return nvidia.MIGCapabilityFiles(probers, id) }
	contentManager, err := content.NewManager(content.ManagerOptions{Dir: data.Path(checkpointsDirName), Site: site, Creds: data.creds, LinkBytes: cfg.LinkBytes, TransferIPs: cfg.TransferIPs, MemoryDir: cfg.MemoryDir,
		Report: outbox.PutCheckpointReport, Log: cfg.Log})
	if err != nil {
		return nil, err
	}
	restorer := restore.New(contentManager, restore.Options{ProbeDir: data.Path(checkpointsDirName)})
	results := save.NewResults(contentManager)
	journaled, _ := j.Assignments()
	volumes := volume.New(contentManager, journaled)
	endedTasks := logstore.NewTaskDirRetention(site, cfg.Log)
	endedTasks.Disk = newTaskDisk(data, contentManager)
	logs, err := newLogReplicator(cfg, data, site, endedTasks)
	if err != nil {
		return nil, err
	}
	gossipNode, err := startGossip(cfg, data, port, addr)
	if err != nil {
		return nil, err
	}
	// No step below can fail, so there is no error path that must close the driver.
	driver := startExecDriver(ctx, cfg, data)
	isolates, sandbox := !cfg.NoLandlock && driver.CanIsolateQueues(), describeSandbox(cfg, driver.SandboxFeatures())
	if !isolates && !cfg.NoLandlock && os.Geteuid() == 0 {
		cfg.Log.Warn("isolated queues cannot use this node: they require Linux 5.8 or later, cgroup v2, and permission to create mount and PID namespaces and load BPF programs")
	}
	devices.Record.Update(func(n *pb.Node) {
		n.Unheld, n.BoundsNetwork, n.IsolatesQueues = driver.UnenforcedLimits(), driver.CanRestrictEgress(), isolates
		n.CheckpointTrees, n.Sandbox = true, sandbox
		n.RestoreSupport = restorer.RestoreSupport()
	})
	if !cfg.NoLandlock && !cfg.NoImageSandbox && driver.CanRunImages(data.Path(imageProbeDirName)) {
		engine.EnableSandbox(site.HasCDIForAllGPUs)
	}
	addrBook := newServerAddrBook(cfg, data, gossipNode)
	network.Config.Servers = addrBook.candidates
	sup := newSupervisor(supervisorOptions{
		eventQueue: events, site: site, driver: driver, journal: j, outbox: outbox, content: contentManager, restorer: restorer, results: results,
		volumes:    volumes,
		endedTasks: endedTasks, logs: logs, idleTracker: idleTracker, devices: devices,
		readDeviceUsage: func(ctx context.Context) (device.Usage, error) { return device.CollectUsage(ctx, probers) },
		overrunPolicy:   cfg.OverrunPolicy, probes: newTaskProbeScheduler(site, host, events.post, cfg.Log), log: cfg.Log,
		taskAPI:         newTaskAPIServer(contentManager, data, addrBook, events, cfg.Log),
		portableDataDir: cfg.PortableDataDir, paths: paths, fetchGangList: newGangListFetcher(data.creds),
	})
	devices.DiskBytesAccounted = func() int64 {
		return sup.diskQuotaUsed.Load() + endedTasks.Disk.CacheBytes() + endedTasks.ReclaimableBytes()
	}
	reachability := &serverconn.ReachabilityMonitor{Creds: data.creds, Node: devices.Record, TaskNetwork: cfg.TaskNetwork, Port: port, Log: cfg.Log}
	sessionManager := &sessionManager{
		onConnected: reachability.CheckIfDue, conns: &serverconn.ConnPool{Dial: data.dialSession, ClientCerts: data.creds.CertificatesDER},
		clusterID: data.id.ClusterID, location: data.location, fence: data.fence, addrBook: addrBook, supervisor: sup, content: contentManager, logs: logs,
		outbox: outbox, node: devices.Record, minServerTimeout: defaultServerTimeout, log: cfg.Log,
		registered: newRegistrationLock(data.Path(registeredFile)),
		keyUpdates: make(chan *pb.MemberKeys, 1), revokeNodes: port.SetRevokedNodes, creds: data.creds,
	}
	reachability.Servers = addrBook.candidates
	data.creds.SetRelayServers(addrBook.candidates)
	sup.runner.secrets = &secretProvider{nodeID: id, tasksDir: site.TasksDir, servers: addrBook.candidates, dial: data.dialServer, log: cfg.Log}
	sup.runner.secrets.removeStaleSecrets()
	sup.runner.hooks = newHookManager(cfg, data, j, devices.Record)
	linkMonitor := nodestatus.LinkMonitor{Rates: rates, NodeID: id, Creds: data.creds, Fetches: contentManager.Fetcher.ActiveFetches, Members: gossipMemberLister(gossipNode), Fast: cfg.FastGossip, Log: cfg.Log}
	transfers := content.NewService(contentManager, results)
	server := newGRPCServer(&agentService{
		contentService:     transfers,
		interactiveService: interactive.NewService(site, idleTracker),
		linkService:        nodestatus.NewLinkProbeService(site.NodeName),
		logService:         logstore.NewService(site, logs),
		deviceService:      nodestatus.NewDeviceService(devices, sup.queryTaskOnDevices),
		leaderAnnouncer:    &leaderAnnouncer{sessionManager},
		gangLists:          sup.gangLists,
		hooks:              sup.runner.hooks,
	})
	discovery := newServerDiscovery(cfg, data, sessionManager, gossipNode)
	pb.RegisterJoinServiceServer(server, discovery)
	p := &components{cfg: cfg, dataDir: data, site: site, port: port, gossip: gossipNode, driver: driver, devices: devices, inventoryChanges: changes, runtimeMonitor: engine, content: contentManager,
		logs: logs, linkMonitor: linkMonitor, supervisor: sup, sessions: sessionManager, reachability: reachability, discovery: discovery, server: server, transfers: transfers}
	sessionManager.rejoin = p.rejoinAfterRejection
	p.departure = newDepartureMonitor(departure.OpenDir(data.Path(), procfs.BootID(), cfg.Log), devices.Record, sup, cfg.Log)
	sessionManager.onDeparture = p.departure.progress.Store
	p.localData = &localDataMonitor{node: devices.Record, content: contentManager, endedTasks: endedTasks, logs: logs, isIdle: sup.isIdle,
		volumes: volumes, log: cfg.Log, orders: make(chan *pb.LogHandover, 1)}
	sessionManager.onLogHandover = p.localData.setOrder
	p.localData.refresh()
	p.taskNetwork = newTaskNetworkReporter(cfg, devices.Record, network)
	p.taskNetwork.refresh()
	return p, nil
}

// newTaskAPIServer creates the server for the tasks' API sockets.
func newTaskAPIServer(store *content.Manager, h *dataDir, addrBook *serverAddrBook, m *eventQueue, log *slog.Logger) *taskapi.Server {
	return taskapi.NewServer(taskapi.Config{Site: store.Site(), Servers: addrBook.candidates, Dial: h.dialServer, Log: log,
		Connect: h.dialServerProtocol, Rounds: store, Images: store,
		OnProgress: func(id string, progress exec.Progress) { m.post(taskProgressEvent{id, progress}) }})
}

// openTaskCaches opens the download caches that tasks share. It returns nil if caching is disabled
// or the default directory is unusable.
func openTaskCaches(cfg Config, h *dataDir) (*taskenv.DownloadCaches, error) {
	dir := h.Path(cachesDirName)
	switch cfg.CacheDir {
	case "":
	case NoCache:
		return nil, nil
	default:
		// Use a subdirectory per node. Other nodes may share CacheDir and would evict files in use
		// here.
		dir = filepath.Join(cfg.CacheDir, "llmos-"+h.id.MemberID)
	}
	c, err := taskenv.NewDownloadCaches(dir, cfg.CacheBytes, cfg.Log)
	// An error such as a full disk must not prevent the agent from supervising its tasks.
	if err != nil && cfg.CacheDir == "" {
		cfg.Log.Warn("failed to open the download cache; tasks run without the cache until the agent restarts", "error", err)
		return nil, nil
	}
	if err != nil {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "%w", err).At("cache-dir", 0).Hint("set --cache-dir to a directory that the agent can write to, or to %s to disable the cache", NoCache)
	}
	return c, nil
}

// startExecDriver starts the driver that launches shims and removes resources left by the shims of
// earlier agent processes.
func startExecDriver(ctx context.Context, cfg Config, h *dataDir) *exec.Driver {
	shimPath, err := shimbinary.Install(ctx, h.Path(shimDirName))
	if err != nil {
		cfg.Log.Info("failed to install the task shim binary; using the llmos binary instead, so tasks start slightly more slowly", "folder", h.Path(shimDirName), "error", err)
		shimPath = ""
	}
	d := exec.NewDriver(exec.DriverConfig{Self: cfg.Executable, ShimBinary: shimPath, Args: []string{"shim"}, NodeID: h.id.MemberID, WarmShims: warmShimCount, Log: cfg.Log, RuntimeSocket: cfg.RuntimeSocket,
		ImageStoreDir: h.Path(imagesDirName), ErrLog: h.Path(shimLogFile)})
	d.RemoveStaleResources()
	for _, warning := range d.IsolationWarnings() {
		cfg.Log.Warn(warning)
	}
	if cfg.NoLandlock {
		cfg.Log.Warn("tasks of one Unix user are not isolated from each other, and isolated queues cannot use this node, because the agent runs with --no-landlock")
	}
	return d
}

// describeSandbox returns what the node enforces with the given configuration.
func describeSandbox(cfg Config, f exec.SandboxFeatures) *pb.NodeSandbox {
	s := &pb.NodeSandbox{SystemCalls: f.SystemCalls, Devices: f.Devices, RootAgent: os.Geteuid() == 0, Disabled: cfg.NoLandlock}
	s.TrustedQueues = cfg.TrustedQueues
	if !s.Disabled {
		s.Files, s.Processes, s.Signals, s.AbstractSockets = f.Files, f.Processes, f.Signals, f.AbstractSockets
	}
	return s
}

// nodeFromConfig returns a node record with the fields that come from the configuration.
func nodeFromConfig(cfg Config, h *dataDir, addr string) *pb.Node {
	return &pb.Node{Id: h.id.MemberID, Host: h.location.Host, Folder: h.location.FileID, Name: cfg.Name, Addr: addr, BootId: procfs.BootID(), Version: cfg.Version,
		PortMin: int32(cfg.PortMin), PortMax: int32(cfg.PortMax), Labels: maps.Clone(cfg.Labels), LogStore: cfg.LogStore != "", Folders: cfg.MountDirs, NoSharedFolder: cfg.SharedDir == "",
		TaskUser: taskenv.Site{TaskUser: cfg.TaskUser}.DefaultUserName(), Addresses: transport.HostAddresses()}
}

// newTaskSite returns the settings shared by all tasks on this node.
func newTaskSite(cfg Config, h *dataDir, node *nodestatus.NodeRecord) taskenv.Site {
	s := newBaseSite(cfg, h.id.MemberID, h.Path())
	s.SoloPorts = taskenv.NewSoloPortAllocator(h.Path(portsDirName), s.TasksDir, cfg.PortMin, cfg.PortMax)
	s.MPSPipeDir = taskenv.FindMPSPipeDir
	s.Device = node.Device
	s.HasVendor = node.HasVendor
	s.Node = node.Current
	if cfg.SharedDir != "" {
		s.RealSharedDir = resolveSharedDir(cfg.SharedDir, h.Path(realSharedDirFile), taskfs.ResolveTrusted)
	}
	if !cfg.NoLandlock && os.Geteuid() == 0 {
		s.TmpfsDirs = ensureTmpfsDirs(cfg)
	}
	return s
}

// newBaseSite returns the part of newTaskSite that needs no running agent.
func newBaseSite(cfg Config, nodeID, dataDir string) taskenv.Site {
	s := taskenv.Site{NodeID: nodeID, NodeName: cfg.Name, Host: cfg.listenHost(), TasksDir: filepath.Join(dataDir, tasksDirName),
		SharedDir: cfg.SharedDir, TaskUser: cfg.TaskUser, Executable: cfg.Executable, AllowedDevices: cfg.AllowDevices,
		Env: cfg.TaskEnv, Mounts: cfg.TaskMounts, RuntimeSocket: cfg.RuntimeSocket}
	s.RegistryQueues = cfg.RegistryQueues
	s.PrivatePaths = slices.Concat([]string{dataDir}, exec.SecretsRootPatterns(), checkpoint.TmpfsRootPatterns(cfg.MemoryDir))
	s.Attempts = &taskenv.AttemptDirs{Dir: filepath.Join(dataDir, attemptsDirName)}
	if !cfg.NoLandlock {
		s.HiddenDir = dataDir
		s.SharedEntries = &taskenv.SharedEntries{}
	}
	return s
}

// ensureTmpfsDirs creates and returns the parent directories of the tasks' secrets and in-memory
// checkpoints. A sandbox can hide only directories that exist when its task starts. If a directory
// cannot be created, random names still protect the files.
func ensureTmpfsDirs(cfg Config) (dirs []string) {
	if dir, err := exec.EnsureSecretsRoot(exec.TmpfsCandidates()...); err == nil {
		dirs = append(dirs, dir)
	}
	if dir, err := exec.EnsureTmpfsDir(checkpoint.RootParentPrefix, cmp.Or(cfg.MemoryDir, "/dev/shm")); err == nil {
		dirs = append(dirs, dir)
	}
	return dirs
}

// newTaskDisk describes the file system of the data directory, with the caches of the content store.
func newTaskDisk(h *dataDir, manager *content.Manager) logstore.Disk {
	return logstore.Disk{
		Stat: func() resourcepolicy.DiskStats { return device.StatDisk(h.Path()) },
		CacheBytes: func() int64 {
			u := manager.Store.Usage()
			return u.Bytes - u.Pinned + manager.IdleCopyBytes()
		},
		EvictCaches: func() {
			manager.EvictIdleCopies()
			manager.Store.EvictAllIdle()
		},
	}
}

// newLogReplicator creates the log replicator, which copies to cfg.LogStore if that is set.
func newLogReplicator(cfg Config, h *dataDir, s taskenv.Site, endedTasks *logstore.TaskDirRetention) (*logstore.Replicator, error) {
	o := logstore.ReplicatorOptions{Dir: h.Path(), Site: s, Creds: h.creds, PruneTaskDirs: endedTasks.Prune, Log: cfg.Log,
		BytesToFree: func() int64 { return resourcepolicy.DiskBytesToFree(device.StatDisk(h.Path())) }}
	if cfg.LogStore != "" {
		var err error
		if o.Store, err = objstore.Open(cfg.LogStore); err != nil {
			return nil, err
		}
	}
	return logstore.NewReplicator(o)
}

// startGossip starts the gossip member. It returns nil if gossip is disabled.
func startGossip(cfg Config, h *dataDir, port *transport.Port, addr string) (*gossip.Gossip, error) {
	if !cfg.Gossip {
		return nil, nil
	}
	return gossip.Start(gossip.Config{ID: h.id.MemberID, Keys: [][]byte{h.gossipKey}, ClusterID: h.fence.Current().QualifyName(h.id.ClusterID), Port: port,
		Meta:  gossip.Meta{Role: pb.MemberRole_MEMBER_ROLE_AGENT, Name: cfg.Name, Addr: addr},
		Creds: h.creds, Log: cfg.Log, Profile: cfg.gossipProfile()})
}

// gossipMemberLister returns a function that lists the gossip members. The list is empty if g is
// nil.
func gossipMemberLister(g *gossip.Gossip) func() []gossip.Member {
	if g == nil {
		return func() []gossip.Member { return nil }
	}
	return g.Members
}

// maxConcurrentRPCs limits the concurrent RPCs on one connection. Each forwarded connection to a
// task's port is an RPC. The limit is high so that package interactive rejects excess connections
// with an error before gRPC blocks them.
const maxConcurrentRPCs = 16 << 10

func newGRPCServer(service *agentService) *transport.GRPCServer {
	s := transport.NewGRPCServer(grpc.MaxConcurrentStreams(maxConcurrentRPCs))
	pb.RegisterAgentServiceServer(s, service)
	pprofservice.RegisterService(s, nil)
	return s
}

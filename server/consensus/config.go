package consensus

import (
	"context"
	"log/slog"
	"net"
	"time"

	pb "llmos/proto/llmos/v1"
	"llmos/server/audit"
)

// Config configures a Node.
type Config struct {
	ID        string
	DataDir   string
	Timing    Timing
	Log       *slog.Logger
	Audit     *audit.Log
	Advertise string
	Listener  net.Listener

	// Dial connects to the server with the given ID and fails if another server has that address.
	Dial func(ctx context.Context, addr, id string) (net.Conn, error)
	// Locate returns the latest known address of a server.
	Locate func(id string) (addr string, ok bool)
	// FetchStatus returns the local status of another server.
	FetchStatus func(ctx context.Context, id string) (*pb.ClusterStatus, error)
	// LeaderCh receives true when this server gains leadership and false when it loses leadership.
	// Raft blocks while the channel is full.
	LeaderCh chan<- bool
	// FirstStart is StartBootstrap or StartJoin if the Raft state does not exist yet, and empty
	// on every later start.
	FirstStart string

	// OnFatal is called when the server cannot continue.
	OnFatal func(error)
	// OnInitialized is called on the first start, once the new Raft state is durable.
	OnInitialized func() error
	// BeforeVersionRaise is called before the state version increases. An error stops the server.
	BeforeVersionRaise func(version uint32) error
}

// Values of Config.FirstStart. The server stores them in its data directory.
const (
	StartBootstrap = "bootstrap" // the only voter of a new cluster
	StartJoin      = "join"      // waits for the leader of an existing cluster to add this server
)

// Timing holds Raft's timeouts and snapshot settings.
type Timing struct {
	// HeartbeatTimeout is how long a follower waits without contact from the leader before starting
	// an election. Heartbeats are sent ten times per timeout. Heartbeats queue behind disk writes
	// (see Transport), so the timeout must exceed the slowest fsync.
	HeartbeatTimeout time.Duration
	// ElectionTimeout is how long a candidate waits for votes. It must be at least
	// HeartbeatTimeout.
	ElectionTimeout time.Duration
	// LeaderLease is how long a leader stays in office without reaching a quorum. It must be at
	// most HeartbeatTimeout. Reads do not depend on the lease. A short lease has a cost, because a
	// leader that steps down disconnects all agents.
	LeaderLease time.Duration
	// CommitTimeout is how soon an idle leader notifies followers of a commit.
	CommitTimeout time.Duration
	// SnapshotThreshold is the number of log entries since the last snapshot that triggers a new
	// snapshot.
	SnapshotThreshold uint64
	// SnapshotInterval is how often SnapshotThreshold is checked. Raft randomizes the interval up
	// to twice this value.
	SnapshotInterval time.Duration
	// TrailingLogs is the number of log entries kept after a snapshot, for slow followers.
	TrailingLogs uint64
}

package clock

import (
	"context"
	"log/slog"
	"sync"
	"time"

	"google.golang.org/grpc"

	pb "llmos/proto/llmos/v1"
)

const (
	askEvery = 10 * time.Second // the other servers, while this one leads
	askWait  = time.Second      // for their answers
)

// Clock gives the cluster's time by this host's clocks and by what it hears of others'. It is safe for concurrent use.
type Clock struct {
	begun time.Time
	mu    sync.Mutex
	a     agreement
}

// New gives a clock that knows of no other.
func New() *Clock { return &Clock{begun: time.Now()} }

func (c *Clock) read() reading {
	now := time.Now()
	return reading{wall: time.Duration(now.UnixNano()), at: now.Sub(c.begun)}
}

// Now gives the cluster's time, for a server that leads.
func (c *Clock) Now() time.Time {
	c.mu.Lock()
	defer c.mu.Unlock()
	return time.Unix(0, int64(c.a.now(c.read())))
}

// Heard notes what a member's wall clock shows now, in Unix milliseconds; 0: it does not say.
func (c *Clock) Heard(member string, ms int64) {
	if ms <= 0 {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.a.heard(member, reading{wall: time.Duration(ms) * time.Millisecond, at: c.read().at})
}

// Ahead gives by how much this host's wall clock is ahead of most others'; 0 when it agrees with them.
func (c *Clock) Ahead() time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.a.ahead(c.read())
}

// Skipped gives how many milliseconds of the cluster's time since then did not pass, because most clocks were set.
// What may run for so long may do so for that much longer.
func (c *Clock) Skipped(sinceMS int64) int64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.a.skipped(time.Duration(sinceMS) * time.Millisecond).Milliseconds()
}

// Servers are the other servers of the cluster, and how they are reached.
type Servers struct {
	IDs  func() []string
	Dial func(id string) (*grpc.ClientConn, error)
}

// Status asks one of them how it is itself.
func (s Servers) Status(ctx context.Context, id string) (*pb.ClusterStatus, error) {
	conn, err := s.Dial(id)
	if err != nil {
		return nil, err
	}
	return pb.NewClusterServiceClient(conn).GetStatus(ctx, &pb.GetStatusRequest{Local: true})
}

// Begin starts a leadership after an entry of the given time. Only where this host's wall clock is far from that,
// because nothing was written for a while or because it is wrong, the others are asked first.
func (c *Clock) Begin(ctx context.Context, newestMS int64, others Servers) {
	newest := time.Duration(newestMS) * time.Millisecond
	if (c.read().wall - newest).Abs() > Tolerance {
		c.ask(ctx, others)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.a.begin(newest, c.read())
}

// Keep compares clocks until ctx ends, and says in the log when this host's becomes wrong or right.
func (c *Clock) Keep(ctx context.Context, others Servers, log *slog.Logger) {
	tick := time.NewTicker(askEvery)
	defer tick.Stop()
	for wrong := false; ; {
		c.ask(ctx, others)
		switch ahead := c.Ahead(); {
		case ahead != 0 && !wrong:
			log.Warn("the clock of this host differs from most others', which count; let a time server keep it", "ahead", ahead.Round(time.Second))
			wrong = true
		case ahead == 0 && wrong:
			log.Info("the clock of this host agrees with most others' again")
			wrong = false
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
	}
}

// ask reads the clocks of the other servers. It returns when it knows those of a majority, this one's included, or
// after askWait.
func (c *Clock) ask(ctx context.Context, others Servers) {
	ctx, cancel := context.WithTimeout(ctx, askWait)
	ids := others.IDs()
	answers := make(chan bool, len(ids))
	var asking sync.WaitGroup
	for _, id := range ids {
		asking.Go(func() { answers <- c.askOne(ctx, id, others) })
	}
	go func() { asking.Wait(); cancel() }()
	for known, asked := 1, 0; asked < len(ids) && 2*known <= len(ids)+1; asked++ {
		if <-answers {
			known++
		}
	}
}

func (c *Clock) askOne(ctx context.Context, id string, others Servers) bool {
	status, err := others.Status(ctx, id)
	c.Heard(id, status.GetClockMs())
	return err == nil
}

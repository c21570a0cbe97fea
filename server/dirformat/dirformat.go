// Package dirformat detects the directories that agents and clients of release 0.10.0 cannot read.
//
// State version 10 does not record the format of content, so a server reads the manifest from a node. This
// package and server/controller/old_agents.go are needed only while 0.10.0 is the previous release.
package dirformat

import (
	"context"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"llmos/proto/compat"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/server/controller"
	"llmos/transport/chunk"
	"llmos/transport/clienttransfer"
	"llmos/transport/dirtree"
)

const (
	maxConcurrentLookups = 4
	maxQueuedLookups     = 4096
	maxCachedFormats     = 1 << 20
	lookupTimeout        = 10 * time.Second // for each node
	retryDelay           = 2 * time.Second
)

// CheckClient returns an error if the caller of an RPC is too old for the content with the given digest.
func CheckClient(ctx context.Context, digest []byte, read clienttransfer.OpenStreamFunc) error {
	release := compat.ClientRelease(metadata.ValueFromIncomingContext(ctx, compat.ProtocolMetadataKey))
	if release >= controller.IndexedFormatRelease {
		return nil
	}
	format, err := readFormat(ctx, digest, read)
	if format != controller.FormatIndexed {
		return err
	}
	const message = "this client is older than llmos 0.%d, and cannot read the format of this directory"
	return fault.New(pb.ErrorKind_ERROR_KIND_OUTDATED, message, controller.IndexedFormatRelease).
		Hint("upgrade llmos on this machine to 0.%d", compat.ProtocolVersion)
}

func readFormat(ctx context.Context, digest []byte, read clienttransfer.OpenStreamFunc) (controller.ContentFormat, error) {
	d, err := chunk.DigestFromBytes(digest)
	if err != nil {
		return controller.FormatUnavailable, err
	}
	m, err := clienttransfer.FetchManifest(ctx, d, read)
	if err != nil {
		return controller.FormatUnavailable, err
	}
	if dirtree.IndexChunks(m).To > 0 {
		return controller.FormatIndexed, nil
	}
	return controller.FormatEarlier, nil
}

// Cache looks up the formats of content in the background. It is safe for concurrent use.
type Cache struct {
	agent func(*pb.Node) (pb.AgentServiceClient, error)
	queue chan lookup

	mu      sync.Mutex
	entries map[string]entry // by digest
}

type lookup struct {
	digest  []byte
	holders []*pb.Node
}

type entry struct {
	format    controller.ContentFormat
	isQueued  bool
	checkedAt time.Time
}

// NewCache returns an empty cache that connects to nodes with agent.
func NewCache(agent func(*pb.Node) (pb.AgentServiceClient, error)) *Cache {
	return &Cache{agent: agent, queue: make(chan lookup, maxQueuedLookups), entries: map[string]entry{}}
}

// Format implements controller.Config.ContentFormat.
func (c *Cache) Format(digest []byte, holders []*pb.Node) controller.ContentFormat {
	c.mu.Lock()
	defer c.mu.Unlock()
	e := c.entries[string(digest)]
	isDue := e.format == controller.FormatPending || e.format == controller.FormatUnavailable && time.Since(e.checkedAt) >= retryDelay
	if e.isQueued || !isDue {
		return e.format
	}
	if len(c.entries) >= maxCachedFormats {
		clear(c.entries)
	}
	select {
	case c.queue <- lookup{digest, holders}:
		e.isQueued = true
		c.entries[string(digest)] = e
	default: // the end of a queued lookup makes the controller repeat this call
	}
	return e.format
}

// Run performs the lookups until ctx is done. It calls onResult after each lookup.
func (c *Cache) Run(ctx context.Context, onResult func()) {
	var workers sync.WaitGroup
	defer workers.Wait()
	for range maxConcurrentLookups {
		workers.Go(func() {
			for {
				select {
				case l := <-c.queue:
					c.store(l.digest, c.readFromHolders(ctx, l))
					onResult()
				case <-ctx.Done():
					return
				}
			}
		})
	}
}

func (c *Cache) store(digest []byte, format controller.ContentFormat) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.entries[string(digest)] = entry{format: format, checkedAt: time.Now()}
}

func (c *Cache) readFromHolders(ctx context.Context, l lookup) controller.ContentFormat {
	for _, node := range l.holders {
		if format, err := c.readFromNode(ctx, node, l.digest); err == nil {
			return format
		}
	}
	return controller.FormatUnavailable
}

func (c *Cache) readFromNode(ctx context.Context, node *pb.Node, digest []byte) (controller.ContentFormat, error) {
	ctx, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()
	agent, err := c.agent(node)
	if err != nil {
		return controller.FormatUnavailable, err
	}
	read := func(ctx context.Context, _ bool, _ *pb.ContentRanges) (grpc.ServerStreamingClient[pb.ContentPart], error) {
		return agent.ReadContent(ctx, &pb.ReadContentRequest{ManifestSha256: digest, Manifest: true})
	}
	return readFormat(ctx, digest, read)
}

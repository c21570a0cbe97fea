package batch

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"encoding/hex"
	"log/slog"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"llmos/server/gateway/openai"
)

// Limits for one storage directory.
const (
	maxFileBytes        = 200 << 20 // same as OpenAI's limit
	maxBytesPerKey      = 2 << 30   // total size of an API key's files, including results
	maxFilesPerKey      = 1000      // files per API key; also limits batches per key
	maxRequestsPerBatch = 50_000
	retentionPeriod     = 30 * 24 * time.Hour
	diskReserveDivisor  = 10      // keep one tenth of the disk free for the llmos server itself
	maxDiskReserveBytes = 2 << 30 // cap on that reserve: about ten files of maximum size
)

const expirySweepInterval = time.Hour

// ServerConfig configures a Server.
type ServerConfig struct {
	// Dir is the storage directory. If Dir is empty, uploads are forwarded to other gateways.
	Dir string
	// ListGateways returns the URLs of the cluster's gateways, possibly including this gateway. If
	// ListGateways is nil, there are no peers.
	ListGateways func(context.Context) ([]string, error)
	// SelfURL returns this gateway's URL.
	SelfURL func() string
	// DialPeerTLS opens a TLS connection to another gateway.
	DialPeerTLS func(ctx context.Context, network, addr string) (net.Conn, error)
	// Dial returns a connection to this gateway whose requests are authenticated as the API key
	// with the given ID. An empty ID stands for a caller that needs no key.
	Dial func(key string) (net.Conn, error)
	// DrainTimeout is how long batch requests in flight may take to finish at shutdown.
	DrainTimeout time.Duration
	// Log receives warnings.
	Log *slog.Logger
}

// Server implements the OpenAI Files and Batch APIs for one gateway. An uploaded file is stored in
// the directory of the gateway that received the upload. Requests for objects that are stored
// elsewhere are forwarded to the other gateways. Create a Server with NewServer, and call Run to
// process batches.
type Server struct {
	cfg          ServerConfig
	storeID      string // identifies the storage directory; embedded in object IDs
	client       *http.Client
	hasDiskSpace func() bool // reports whether the disk has more free space than the reserve
	limits       storageLimits

	scanMu sync.Mutex // serializes input scans, which hold all custom IDs in memory

	mu           sync.Mutex
	records      map[string]*objectRecord
	usedBytes    map[string]int64 // by owner, including files that are being written
	lastIDMillis int64            // timestamp of the newest ID
	cancels      map[string]context.CancelCauseFunc
	scheduler    batchScheduler
	ctx          context.Context // parent context of batches; nil before Run
	wg           sync.WaitGroup

	peersMu        sync.Mutex
	peers          []string
	peersFetchedAt time.Time
}

type storageLimits struct {
	fileBytes, bytesPerKey int64
	filesPerKey            int
}

// objectRecord is the stored metadata of a file or a batch.
type objectRecord struct {
	Owner       string        `json:"owner"` // API key ID; empty for a local caller without a key
	File        *openai.File  `json:"file,omitempty"`
	Batch       *openai.Batch `json:"batch,omitempty"`
	SourceBatch string        `json:"of,omitempty"`            // for a result file, the ID of the batch that produced it
	OutputTTL   time.Duration `json:"output_ttl_ns,omitempty"` // for a batch, the lifetime of its result files; 0 selects retentionPeriod
}

// NewServer loads the records in cfg.Dir and removes incomplete files. If the directory is
// unusable, the Server runs without local storage, because file storage is not important enough to
// stop an llmos server.
func NewServer(cfg ServerConfig) *Server {
	d := &Server{cfg: cfg, limits: storageLimits{maxFileBytes, maxBytesPerKey, maxFilesPerKey}, records: map[string]*objectRecord{}, usedBytes: map[string]int64{},
		cancels: map[string]context.CancelCauseFunc{}, scheduler: newBatchScheduler()}
	d.hasDiskSpace = func() bool { return hasFreeDiskSpace(cfg.Dir) }
	dialTLS := func(ctx context.Context, network, addr string) (net.Conn, error) {
		ctx, cancel := context.WithTimeout(ctx, peerDialTimeout)
		defer cancel()
		return cfg.DialPeerTLS(ctx, network, addr)
	}
	d.client = &http.Client{Transport: &http.Transport{DialTLSContext: dialTLS,
		DialContext:           (&net.Dialer{Timeout: peerDialTimeout}).DialContext,
		ResponseHeaderTimeout: peerResponseTimeout, DisableCompression: true, IdleConnTimeout: time.Minute}}
	if cfg.Dir == "" {
		return d
	}
	err := os.MkdirAll(cfg.Dir, 0o700)
	if err == nil {
		err = d.loadRecords()
	}
	if err != nil {
		cfg.Log.Warn("failed to open the storage directory of the Files API; this server stores no files until restarted", "folder", cfg.Dir, "err", err)
		d.cfg.Dir, d.storeID, d.records = "", "", map[string]*objectRecord{}
	}
	return d
}

// Run resumes unfinished batches and processes new batches until ctx is canceled. It also removes
// expired files and batches periodically.
func (s *Server) Run(ctx context.Context) {
	s.mu.Lock()
	s.ctx = ctx
	for id, r := range s.records { // unordered: the scheduler orders batches by age
		if r.Batch != nil && !r.Batch.IsTerminal() {
			s.startBatch(id, r)
		}
	}
	s.mu.Unlock()
	tick := time.NewTicker(expirySweepInterval)
	defer tick.Stop()
	for ctx.Err() == nil {
		s.removeExpired(time.Now())
		select {
		case <-tick.C:
		case <-ctx.Done():
		}
	}
	s.mu.Lock() // barrier: later startBatch calls see that ctx is done, so wg.Wait is safe
	s.ctx = ctx
	s.mu.Unlock()
	s.wg.Wait()
}

// newID returns a new object ID. s.mu must be held.
func (s *Server) newID(prefix string, now time.Time) string {
	s.lastIDMillis = max(now.UnixMilli(), s.lastIDMillis+1) // strictly increasing, so that IDs sort by creation
	var random [8]byte
	_, _ = rand.Read(random[:]) // never fails
	return openai.NewObjectID(prefix, s.lastIDMillis, s.storeID, binary.LittleEndian.Uint64(random[:]))
}

func newStoreID() string {
	var random [3]byte
	_, _ = rand.Read(random[:]) // never fails
	return hex.EncodeToString(random[:])
}

func (s *Server) path(name string) string { return filepath.Join(s.cfg.Dir, name) }

// findOwned returns the record id if the record belongs to owner and is not an expired file.
// Otherwise, it returns nil. s.mu must be held.
func (s *Server) findOwned(owner, id string) *objectRecord {
	r := s.records[id]
	if r == nil || r.Owner != owner || r.File != nil && r.isExpired(time.Now()) {
		return nil
	}
	return r
}

func (r *objectRecord) isExpired(now time.Time) bool {
	return r.File != nil && r.File.ExpiresAt != 0 && now.Unix() >= int64(r.File.ExpiresAt) ||
		r.Batch != nil && r.Batch.IsTerminal() && now.Sub(time.Unix(int64(r.Batch.CreatedAt), 0)) > retentionPeriod
}

// countOwned returns the number of the owner's objects whose ID starts with prefix. s.mu must be
// held.
func (s *Server) countOwned(owner, prefix string) (n int) {
	for id, r := range s.records {
		if r.Owner == owner && strings.HasPrefix(id, prefix) {
			n++
		}
	}
	return n
}

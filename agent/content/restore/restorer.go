package restore

import (
	"sync/atomic"

	"llmos/agent/content"
)

// Limits holds the sizes up to which a copy costs less than reads on demand.
type Limits struct {
	TreeBytes int64 // of the files that the rank is unlikely to read
	FileBytes int64 // of each file of the latest save
}

var defaultLimits = Limits{TreeBytes: 4 << 20, FileBytes: 64 << 10}

// Options configures a Restorer.
type Options struct {
	// ProbeDir is the directory in which New tests whether the node can mount on-demand files. Set
	// ProbeDir only in the llmos binary, which can start the server of those files.
	ProbeDir string

	// The remaining fields replace the node's environment in tests.

	// CanMount enables on-demand files without a probe.
	CanMount bool
	// Limits, if not nil, replaces the default limits.
	Limits *Limits
	// AvailableBytes, if not nil, replaces the free space of the disk store.
	AvailableBytes func() int64
}

// Restorer gives the tasks of one node their directories. A Restorer is safe for concurrent use.
type Restorer struct {
	manager        *content.Manager
	limits         Limits
	availableBytes func() int64 // see chunk.Store.AvailableBytes
	canMount       atomic.Bool  // tasks can have on-demand files
}

// New returns a Restorer that gets the content of tasks from manager.
func New(manager *content.Manager, o Options) *Restorer {
	rs := &Restorer{manager: manager, limits: defaultLimits, availableBytes: manager.Store.AvailableBytes}
	if o.Limits != nil {
		rs.limits = *o.Limits
	}
	if o.AvailableBytes != nil {
		rs.availableBytes = o.AvailableBytes
	}
	rs.canMount.Store(o.CanMount)
	if o.ProbeDir != "" && manager.Site().CanMountWorkdir {
		rs.probeMount(o.ProbeDir)
	}
	return rs
}

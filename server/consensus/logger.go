package consensus

import (
	"context"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"
)

// newRaftLogger returns a logger for the Raft library that writes to l. The library's INFO messages
// are meant for developers, so they are logged at DEBUG. A repeated warning, such as for a server
// that is down, is logged once per repeatedWarningInterval and otherwise at DEBUG.
func newRaftLogger(l *slog.Logger) hclog.Logger {
	warnings := &warningDeduper{last: map[string]time.Time{}}
	return &hclogAdapter{Logger: hclog.NewNullLogger(), log: l.With("part", "raft"), warnings: warnings}
}

const (
	repeatedWarningInterval = 30 * time.Second
	maxTrackedWarnings      = 256 // limits the deduplication map
)

type warningDeduper struct {
	mu   sync.Mutex
	last map[string]time.Time
}

// isRecentRepeat reports whether key was logged within repeatedWarningInterval. If not, it records
// the current time for key.
func (d *warningDeduper) isRecentRepeat(key string, now time.Time) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	if last, ok := d.last[key]; ok && now.Sub(last) < repeatedWarningInterval {
		return true
	}
	if len(d.last) >= maxTrackedWarnings {
		clear(d.last)
	}
	d.last[key] = now
	return false
}

// hclogAdapter implements the methods of hclog.Logger that the Raft library calls.
type hclogAdapter struct {
	hclog.Logger // a null logger, for the other methods
	log          *slog.Logger
	warnings     *warningDeduper
}

var hclogLevels = map[hclog.Level]slog.Level{
	hclog.Trace: slog.LevelDebug - 4, hclog.Debug: slog.LevelDebug, hclog.Info: slog.LevelDebug,
	hclog.Warn: slog.LevelWarn, hclog.Error: slog.LevelError,
}

// Log implements hclog.Logger.
func (a *hclogAdapter) Log(level hclog.Level, msg string, args ...any) {
	out, ok := hclogLevels[level]
	if !ok || !a.log.Enabled(context.Background(), out) {
		return
	}
	if out >= slog.LevelWarn {
		key := msg
		if len(args) > 1 {
			key += fmt.Sprint(args[1])
		}
		if a.warnings.isRecentRepeat(key, time.Now()) {
			out = slog.LevelDebug
		}
	}
	for i := range args {
		if f, ok := args[i].(hclog.Format); ok && len(f) > 0 {
			args[i] = fmt.Sprintf(fmt.Sprint(f[0]), f[1:]...)
		}
	}
	a.log.Log(context.Background(), out, msg, args...)
}

// Trace and the following methods implement hclog.Logger.
func (a *hclogAdapter) Trace(msg string, args ...any) { a.Log(hclog.Trace, msg, args...) }
func (a *hclogAdapter) Debug(msg string, args ...any) { a.Log(hclog.Debug, msg, args...) }
func (a *hclogAdapter) Info(msg string, args ...any)  { a.Log(hclog.Info, msg, args...) }
func (a *hclogAdapter) Warn(msg string, args ...any)  { a.Log(hclog.Warn, msg, args...) }
func (a *hclogAdapter) Error(msg string, args ...any) { a.Log(hclog.Error, msg, args...) }

// With returns a logger that adds args to every message.
func (a *hclogAdapter) With(args ...any) hclog.Logger {
	return &hclogAdapter{Logger: a.Logger, log: a.log.With(args...), warnings: a.warnings}
}

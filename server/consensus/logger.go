package consensus

import (
	"context"
	"fmt"
	"io"
	"log"
	"log/slog"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"
)

// newRaftLogger returns a logger for the Raft library that writes to l. The library's INFO messages
// are meant for developers, so they are logged at DEBUG. A repeated warning, such as for a server
// that is down, is logged once per repeatedWarningInterval and otherwise at DEBUG.
func newRaftLogger(l *slog.Logger) hclog.Logger {
	return &hclogAdapter{log: l.With("part", "raft"), warnings: &warningDeduper{last: map[string]time.Time{}}}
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

type hclogAdapter struct {
	log      *slog.Logger
	name     string
	args     []any
	warnings *warningDeduper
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

func (a *hclogAdapter) enabled(l slog.Level) bool { return a.log.Enabled(context.Background(), l) }

// Trace and the following methods implement hclog.Logger.
func (a *hclogAdapter) Trace(msg string, args ...any) { a.Log(hclog.Trace, msg, args...) }
func (a *hclogAdapter) Debug(msg string, args ...any) { a.Log(hclog.Debug, msg, args...) }
func (a *hclogAdapter) Info(msg string, args ...any)  { a.Log(hclog.Info, msg, args...) }
func (a *hclogAdapter) Warn(msg string, args ...any)  { a.Log(hclog.Warn, msg, args...) }
func (a *hclogAdapter) Error(msg string, args ...any) { a.Log(hclog.Error, msg, args...) }
func (a *hclogAdapter) IsTrace() bool                 { return false }
func (a *hclogAdapter) IsDebug() bool                 { return a.enabled(slog.LevelDebug) }
func (a *hclogAdapter) IsInfo() bool                  { return a.enabled(slog.LevelDebug) }
func (a *hclogAdapter) IsWarn() bool                  { return a.enabled(slog.LevelWarn) }
func (a *hclogAdapter) IsError() bool                 { return a.enabled(slog.LevelError) }
func (a *hclogAdapter) ImpliedArgs() []any            { return a.args }
func (a *hclogAdapter) Name() string                  { return a.name }
func (a *hclogAdapter) Named(string) hclog.Logger     { return a }
func (a *hclogAdapter) SetLevel(hclog.Level)          {}
func (a *hclogAdapter) GetLevel() hclog.Level         { return hclog.Debug }

// ResetNamed returns the logger unchanged, because the attribute part=raft already identifies the
// source.
func (a *hclogAdapter) ResetNamed(string) hclog.Logger { return a }

// With returns a logger that adds args to every message.
func (a *hclogAdapter) With(args ...any) hclog.Logger {
	return &hclogAdapter{log: a.log.With(args...), name: a.name, warnings: a.warnings, args: append(append([]any{}, a.args...), args...)}
}

// StandardLogger returns a standard library logger that logs at DEBUG.
func (a *hclogAdapter) StandardLogger(*hclog.StandardLoggerOptions) *log.Logger {
	return slog.NewLogLogger(a.log.Handler(), slog.LevelDebug)
}

// StandardWriter returns the writer of StandardLogger.
func (a *hclogAdapter) StandardWriter(*hclog.StandardLoggerOptions) io.Writer {
	return a.StandardLogger(nil).Writer()
}

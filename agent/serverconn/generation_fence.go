package serverconn

import (
	"errors"
	"log/slog"
	"sync"
	"time"

	"llmos/proto/compat"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/transport/datadir"
)

// ErrNewGeneration indicates that a later cluster generation was observed and saved. The agent must
// restart the components that advertised the old generation.
var ErrNewGeneration = errors.New("the cluster has started a new generation after a restore or recovery")

// staleGenerationWarnInterval is the minimum time between warnings about a server of a different
// generation.
const staleGenerationWarnInterval = time.Minute

// GenerationFence persists the highest cluster generation that the agent has seen and rejects
// servers of older or diverged generations. It is safe for concurrent use.
type GenerationFence struct {
	dir *datadir.Dir
	log *slog.Logger

	mu         sync.Mutex
	current    compat.Generation
	lastWarned time.Time
}

// OpenGenerationFence loads the generation from the data directory.
func OpenGenerationFence(dir *datadir.Dir, log *slog.Logger) (*GenerationFence, error) {
	a := &GenerationFence{dir: dir, log: log}
	if _, err := datadir.ReadJSON(dir.Path(compat.GenerationFile), &a.current); err != nil {
		return nil, datadir.CorruptError(dir.Path(), compat.GenerationFile, err)
	}
	a.current = compat.NewGeneration(a.current.Number, a.current.Tag)
	return a, nil
}

// Current returns the accepted generation.
func (f *GenerationFence) Current() compat.Generation {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.current
}

// Observe checks a server's generation. It returns nil for the current generation. For a later
// generation, it saves g and returns ErrNewGeneration. It returns a conflict error if the server
// belongs to a superseded generation or to a different restore of the same backup.
func (f *GenerationFence) Observe(server string, g compat.Generation) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	switch f.current.Compare(g) {
	case compat.SameGeneration:
		return nil
	case compat.NewerGeneration:
		if err := f.dir.WriteJSON(compat.GenerationFile, g); err != nil {
			return err // without the saved value, a restarted agent would accept the old generation
		}
		f.log.Info("the cluster has started a new generation after a restore or recovery; tasks keep running", "generation", g.String(), "server", server)
		f.current = g
		return ErrNewGeneration
	}
	if now := time.Now(); now.Sub(f.lastWarned) > staleGenerationWarnInterval {
		f.lastWarned = now
		f.log.Warn("ignoring a server from a different generation of this cluster; stop that server", "server", server, "its generation", g.String(), "generation", f.current.String())
	}
	return fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "server %s belongs to cluster generation %s, but this node follows generation %s", server, g, f.current)
}

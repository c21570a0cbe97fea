package server

import (
	"context"
	"time"

	"llmos/proto/util/backoff"
	"llmos/proto/util/ctxtime"
	"llmos/server/backup"
)

// maxCatchUpPollInterval limits the backoff between checks while the cluster has no quorum.
const maxCatchUpPollInterval = 5 * time.Second

// startBackups starts the automatic backups. Periodic backups begin when the server has replayed
// its log, which a server does only after a leader has told it which entries are committed.
func (s *Server) startBackups(ctx context.Context) {
	caughtUp := make(chan struct{})
	s.backups.CaughtUp = caughtUp
	s.backups.Store = backup.Store{Location: s.cfg.BackupStore, ClusterID: s.dir.id.ClusterID, ServerID: s.ServerID()}
	s.background.Go(func() { s.backups.Run(ctx, s.fsm.State) })
	s.background.Go(func() {
		retry := backoff.New(readyPollInterval, maxCatchUpPollInterval)
		for ctxtime.Sleep(ctx, retry.Next()) == nil {
			if s.raft.CommitIndex() == 0 {
				continue
			}
			if st, err := s.reader.ReadCommitted(ctx); err == nil && st.Cluster() != nil {
				close(caughtUp)
				return
			}
		}
	})
}

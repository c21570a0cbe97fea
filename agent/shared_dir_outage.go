package agent

import (
	"context"
	"fmt"
	"time"

	"llmos/agent/exec/starterror"
	"llmos/proto/util/ctxtime"
)

// This file lets replicas start while the shared directory does not respond.

// jobDirPatience is how long the shared directory must be blocked before replicas start without it.
const jobDirPatience = 15 * time.Second

func (r taskRunner) isSharedDirHung(ctx context.Context) bool {
	return r.paths.Check(ctx, []string{r.site.SharedDir}, jobDirPatience) != ""
}

func (s *taskStart) waitForSharedDir(ctx context.Context) error {
	if !s.omitsJobDir {
		s.paths.Wait(ctx, []string{s.site.SharedDir})
	}
	return ctx.Err()
}

func (s *taskStart) waitOrOmitJobDir(ctx context.Context) error {
	if s.site.CanOmitJobDir(s.assignment) && s.paths.IsUnavailable(ctx, s.site.SharedDir, jobDirPatience) {
		if err := abandonable((*taskStart).omitJobDir)(s, ctx); err != nil {
			return err
		}
	}
	return s.waitForSharedDir(ctx)
}

func (s *taskStart) omitJobDir(context.Context) (err error) {
	s.omitsJobDir, err = s.site.OmitJobDir(s.assignment)
	if err != nil {
		return starterror.Wrap(starterror.Node, false, err)
	}
	if s.omitsJobDir {
		warning := fmt.Sprintf("task %s started without its job directory, because %s did not respond on node %s",
			s.taskID(), s.site.SharedDir, s.site.NodeName)
		s.warnings = append(s.warnings, warning)
	}
	return nil
}

// unlessSharedDirHangs returns a stage that ends a replica's task if an outage begins during stage. The
// replica's next task then starts without its job directory.
func unlessSharedDirHangs(stage startStage) startStage {
	return func(s *taskStart, ctx context.Context) error {
		if s.omitsJobDir || !s.site.CanOmitJobDir(s.assignment) {
			return stage(s, ctx)
		}
		watched, cancel := context.WithCancel(ctx)
		defer cancel()
		runner := s.taskRunner // stage overwrites s
		go func() {
			for ctxtime.Sleep(watched, pathRetryDelay) == nil {
				if runner.isSharedDirHung(watched) {
					cancel()
				}
			}
		}()
		err := stage(s, watched)
		if err != nil && watched.Err() != nil && ctx.Err() == nil {
			return starterror.Wrap(starterror.Node, false, fmt.Errorf("the shared directory %s stopped responding", s.site.SharedDir))
		}
		return err
	}
}

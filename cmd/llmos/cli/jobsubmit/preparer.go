package jobsubmit

import (
	"context"
	"time"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/cmd/llmos/cli/datacmd"
	"llmos/cmd/llmos/cli/logscmd"
	"llmos/cmd/llmos/submit"
	pb "llmos/proto/llmos/v1"
	"llmos/server/jobinput"
	"llmos/transport/chunk"
)

// NewJobPreparer returns the preparer for the jobs that flags has built. timeout limits one call.
func NewJobPreparer(a *clibase.App, s *clibase.Session, flags *SpecFlags, timeout time.Duration) *submit.Preparer {
	return &submit.Preparer{
		Sources: &flags.Sources,
		Timeout: timeout,
		Cluster: submit.Cluster{
			Client:          s.Client,
			InTask:          s.TaskSocket != "",
			DescribeWorkdir: workdirDescriber(a, timeout),
			ContextQueue:    s.ContextQueue,
			DefaultQueue:    s.DefaultQueue,
			Diagnose:        s.DiagnoseError,
			NewRequestID:    clibase.NewRequestID,
		},
		Terminal: submit.Terminal{
			LookupEnv:     a.LookupEnv,
			PrintNotice:   func(text string) { a.Eprintf("%s\n", text) },
			PrintWarnings: a.PrintWarnings,
			FollowBuild:   func(ctx context.Context, id string) (*pb.Job, error) { return logscmd.FollowBuild(ctx, a, s, id) },
			NewUpload:     func() submit.Upload { return newUpload(a, s) },
			NewImportReporter: func(printLine func(string)) (jobinput.Reporter, func()) {
				bar := datacmd.NewTransferProgressBar(a)
				return &datacmd.ImportReporter{Bar: bar, Print: printLine}, bar.Clear
			},
		},
	}
}

func newUpload(a *clibase.App, s *clibase.Session) submit.Upload {
	bar := datacmd.NewTransferProgressBar(a)
	return submit.Upload{
		CountRead:     bar.ReadCounter(),
		ClearProgress: bar.Clear,
		Send: func(ctx context.Context, dir string, files *chunk.LocalFiles, req *pb.PublishArtifactRequest) (int64, error) {
			return datacmd.SendLocalFiles(ctx, s, dir, files, req, bar)
		},
	}
}

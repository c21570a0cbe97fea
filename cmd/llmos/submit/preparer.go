package submit

import (
	"context"
	"time"

	"llmos/proto/client"
	pb "llmos/proto/llmos/v1"
	"llmos/server/jobinput"
	"llmos/server/jobspec"
	"llmos/transport/chunk"
)

// Preparer turns the local projects of jobs into inputs.
type Preparer struct {
	Cluster  Cluster
	Terminal Terminal
	Sources  *Sources
	Timeout  time.Duration // of one call
	// DryRun only describes the decisions in Notes, and uploads nothing.
	DryRun bool
	// ListsAllFiles makes a dry run name every file, however many there are.
	ListsAllFiles bool
	// WaitForBuilds makes each job ready to start, instead of dependent on a build job.
	WaitForBuilds bool
	// WaitsForJobs is true if the command will wait for the jobs to end.
	WaitsForJobs bool
	// HasRequestID is true if the user has chosen the request ID, so the jobs may exist already.
	HasRequestID bool
	// LocateError adds the file and the line to the rejection of the job at an index. It may be nil.
	LocateError func(err error, index int) error

	// Notes describes the decisions of PrepareJobs.
	Notes []string
	// Digests identifies the request for each job that PrepareJobs has prepared.
	Digests RequestDigests

	warnings  []string                              // already printed
	inspected map[string]*pb.InspectWorkdirResponse // by request, without the probe
	projects  map[string]*localProject              // by request

	resolver            *jobinput.Resolver // see InputResolver
	clearImportProgress func()

	task           *submittingTask                // see currentTask
	snapshots      map[*pb.RoleSpec]*localProject // the local files that each role gets a copy of
	contentDigests map[contentSource][]byte
	requests       map[*pb.JobSpec][]byte // see describeRequest

	sharedGitStates map[string]gitState // by directory
	roles           map[*pb.RoleSpec]preparedRole
	searched        []*pb.RoleSpec // roles for which project.Open has chosen the dependency file
}

// Sources holds the settings of job files and flags that are not part of a job spec.
type Sources struct {
	Projects      map[*pb.RoleSpec]jobspec.Project
	FileDirs      map[*pb.RoleSpec]string // the directory of each role's job file
	Imports       []jobspec.Import
	MaxCodeBytes  int64
	FromFile      bool
	NoEnvironment bool // do not apply the user's active Python environment
}

// Cluster is the connection of a Preparer.
type Cluster struct {
	*client.Client
	// InTask is true if the CLI runs in a task and connects through the agent.
	InTask bool
	// DescribeWorkdir queries the agent of the task in which the CLI runs, with any credentials. It is nil
	// outside a task.
	DescribeWorkdir func(context.Context) (*pb.TaskWorkdir, error)
	// ContextQueue returns the default queue of the user's context, or "".
	ContextQueue func() string
	// DefaultQueue returns the queue of a job that names none, or "" for jobinput.DefaultQueueName.
	DefaultQueue func(context.Context) (string, error)
	// Diagnose adds a diagnosis to an error if the cluster is unavailable.
	Diagnose func(error) error
	// NewRequestID returns a new idempotency key.
	NewRequestID func() string
}

// Terminal holds the user's environment variables and the operations that print output.
type Terminal struct {
	LookupEnv     func(name string) (string, bool)
	PrintNotice   func(text string)
	PrintWarnings func(warnings []string)
	// FollowBuild prints the log of a build job, and returns the finished job.
	FollowBuild       func(ctx context.Context, id string) (*pb.Job, error)
	NewUpload         func() Upload
	NewImportReporter func(printLine func(string)) (_ jobinput.Reporter, clearProgress func())
}

// Upload is one transfer of local files, with its progress bar.
type Upload struct {
	// CountRead adds to the shown number of bytes that were read from disk.
	CountRead func(bytes int64)
	// Send sends the files of dir to a node, and records the node and the manifest in req.
	Send          func(ctx context.Context, dir string, files *chunk.LocalFiles, req *pb.PublishArtifactRequest) (sent int64, err error)
	ClearProgress func()
}

func (p *Preparer) getenv(name string) string {
	value, _ := p.Terminal.LookupEnv(name)
	return value
}

package agent

import (
	"context"
	"slices"
	"time"

	"llmos/agent/content/save"
	"llmos/agent/exec"
	"llmos/agent/exec/starterror"
	"llmos/agent/resourcepolicy"
	"llmos/agent/taskapi"
	"llmos/agent/taskenv"
	pb "llmos/proto/llmos/v1"
)

// startStage is one step of a task's start. The context is canceled if the task is stopped.
type startStage func(*taskStart, context.Context) error

// startStages lists, in order, what the agent does to start a task. The first error ends the task,
// and starterror.Classify decides whether the error counts against the job. A stage that uses a
// user's paths must be abandonable.
var startStages = []startStage{
	(*taskStart).waitForPaths,
	(*taskStart).claimDisk,
	unlessSharedDirHangs(abandonable((*taskStart).unpackImage, (*taskStart).prepareSpec)),
	(*taskStart).waitForSelfTests,
	(*taskStart).runProlog,
	unlessSharedDirHangs(abandonable(
		(*taskStart).leaseOutputs,
		(*taskStart).recordEarlierFiles,
		(*taskStart).openVolumes,
		(*taskStart).stageContent,
		(*taskStart).recordInitialOutputs,
		(*taskStart).injectSecrets,
		(*taskStart).selectImage,
		(*taskStart).checkPorts,
		(*taskStart).expandEnvReferences,
		(*taskStart).applyImageConfig,
		(*taskStart).openSocket,
		(*taskStart).setMemoryLimits,
		(*taskStart).watchCheckpointDir,
		(*taskStart).writePeerHosts,
		(*taskStart).waitForSharedDir,
		(*taskStart).startShim,
	)),
}

// taskStart is the state that the start stages of one task share.
type taskStart struct {
	taskRunner
	assignment  *pb.Assignment
	localWorld  int     // number of the job's tasks on this node
	otherLimits []int64 // memory limits of the node's other tasks

	spec   exec.Spec
	socket *taskapi.TaskSocket
	handle *exec.Handle

	outputLeases *save.OutputLeases
	omitsJobDir  bool
	imageRoot    string // the node's copy of an imported image
	imageConfig  exec.ImageConfig
	warnings     []string // for the task's log and for llmos why

	agentCtx    context.Context // canceled if the agent stops
	isAbandoned bool            // blocked stages still use the state
}

// runStages runs stages until one fails or ctx is canceled.
func (s *taskStart) runStages(ctx context.Context, stages []startStage) error {
	for _, stage := range stages {
		if err := ctx.Err(); err != nil {
			return err
		}
		if err := stage(s, ctx); err != nil {
			return err
		}
	}
	return nil
}

// preventStart reports whether the task's stages can be abandoned without leaving an unmonitored task.
// The next agent process adopts or restarts the task of an agent that stops.
func (s *taskStart) preventStart() bool {
	if s.agentCtx.Err() != nil || s.site.HasInheritedProcesses(s.taskID()) {
		return true
	}
	return exec.PreventStart(s.site.TaskDir(s.taskID()))
}

// discard releases the state of abandoned stages that have returned.
func (s *taskStart) discard() {
	if s.handle != nil {
		s.handle.Detach()
	}
	if s.agentCtx.Err() == nil { // preventStart has made the shim reject the task
		s.handle = nil
	}
	s.close()
}

func (s *taskStart) taskID() string { return s.assignment.GetTask().GetId() }

// reportWaiting shows users why the task has not started yet. An empty reason clears the message.
func (s *taskStart) reportWaiting(reason string) { s.post(taskWarningEvent{s.taskID(), reason}) }

// close releases what the stages opened.
func (s *taskStart) close() {
	if s.isAbandoned {
		return
	}
	if s.handle == nil {
		s.spec.Secrets.Remove()
	}
	s.restored.Close()
	if s.renames != nil {
		go s.renames.Close() // waits for a saver that may be blocked
	}
	s.socket.Close()
}

func (s *taskStart) prepareSpec(context.Context) (err error) {
	if network := s.site.ReportNetwork(s.assignment); network != nil {
		s.post(taskNetworkEvent{s.taskID(), network})
	}
	s.spec, err = s.site.Prepare(s.assignment, s.localWorld)
	return err
}

func (s *taskStart) waitForSelfTests(ctx context.Context) error {
	return s.devices.AwaitSelfTests(ctx, s.assignment, s.reportWaiting)
}

func (s *taskStart) leaseOutputs(ctx context.Context) error {
	s.spec.OutputScope = s.results.ShimLeaseScope(s.assignment)
	return s.outputLeases.Acquire(ctx, s.reportWaiting)
}

func (s *taskStart) recordEarlierFiles(ctx context.Context) error {
	return s.results.RecordEarlierFiles(ctx, s.assignment)
}

// unpackNoticeDelay is how long staging can take before users see that an environment is being unpacked.
const unpackNoticeDelay = 3 * time.Second

func (s *taskStart) openVolumes(ctx context.Context) error {
	if len(s.assignment.GetVolumes()) == 0 {
		return nil
	}
	for _, v := range s.assignment.Volumes {
		if v.Warning != "" {
			s.warnings = append(s.warnings, v.Warning)
		}
	}
	defer s.reportIfSlow(s.taskID(), unpackNoticeDelay, "preparing the volumes on node "+s.site.NodeName)()
	return s.volumes.Open(ctx, s.assignment, s.reportWaiting)
}

// stageContent stages a task's inputs and checkpoint, and reports a long wait for an environment.
func (s *taskStart) stageContent(ctx context.Context) error {
	isEnvironment := func(in *pb.AssignedInput) bool { return in.GetUse() == pb.InputUse_INPUT_USE_ENVIRONMENT }
	if slices.ContainsFunc(s.assignment.GetInputs(), isEnvironment) {
		defer s.reportIfSlow(s.taskID(), unpackNoticeDelay, "preparing the environment and the inputs on node "+s.site.NodeName)()
	}
	remaining, err := s.volumes.PrepareHome(ctx, s.assignment, &s.spec)
	if err != nil {
		return err
	}
	err = s.restorer.StageTaskContent(ctx, remaining, &s.spec)
	s.restored = s.restorer.ServeMount(s.assignment)
	s.spec.InputWarnings = append(s.spec.InputWarnings, s.warnings...)
	if len(s.spec.InputWarnings) > 0 {
		s.post(inputWarningEvent{s.taskID(), s.spec.InputWarnings[0]})
	}
	return err
}

func (s *taskStart) injectSecrets(ctx context.Context) error {
	return s.secrets.injectSecrets(ctx, s.assignment, &s.spec, s.reportWaiting)
}

func (s *taskStart) checkPorts(context.Context) error {
	return taskenv.CheckAllocatedPorts(s.assignment)
}

// expandEnvReferences must follow every stage that adds environment variables.
func (s *taskStart) expandEnvReferences(context.Context) error {
	taskenv.ExpandEnvReferences(&s.spec)
	return nil
}

func (s *taskStart) openSocket(context.Context) error {
	s.socket = s.taskAPI.OpenSocket(s.assignment)
	return nil
}

func (s *taskStart) setMemoryLimits(context.Context) error {
	if s.devices != nil {
		s.spec.NodeMemory = s.devices.AllocatableMemory()
		s.spec.FallbackMemoryLimit = resourcepolicy.DefaultMemoryLimit(s.spec.NodeMemory, s.otherLimits)
	}
	requested := s.assignment.GetRole().GetResources()
	s.spec.MemoryBytes = resourcepolicy.MemoryLimit(s.spec.MemoryBytes, requested.GetMemoryBytes(), requested.GetGpuMemoryBytes())
	return nil
}

func (s *taskStart) watchCheckpointDir(context.Context) error {
	s.renames = save.WatchCheckpointDir(s.content, s.assignment)
	return nil
}

func (s *taskStart) startShim(context.Context) error {
	handle, err := s.driver.StartTask(s.site.TaskDir(s.taskID()), s.spec)
	if err != nil {
		return starterror.Wrap(starterror.Node, false, err)
	}
	s.handle = handle
	return nil
}

package exec

import (
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"llmos/agent/exec/container"
	"llmos/agent/exec/processsetup"
	"llmos/agent/exec/procfs"
	"llmos/agent/exec/tasklog"
	"llmos/agent/outputlease"
	"llmos/proto/taskconventions"
)

// Defaults and limits.
const (
	DefaultGrace  = 10 * time.Second // default time between the stop signal and SIGKILL
	defaultPIDs   = 16384            // default limit on a task's processes and threads
	maxSpecBytes  = 4 << 20          // size limit of spec.json and the other JSON files
	drainTimeout  = 2 * time.Second  // wait for remaining output after all processes exit
	peerIOTimeout = 2 * time.Second  // limit on a socket read or write between agent and shim
)

// Exit codes for tasks that could not be started. The codes follow shell conventions.
const (
	ExitCannotStart   = 125 // llmos could not prepare the task
	exitNotExecutable = processsetup.ExitNotExecutable
	exitNotFound      = processsetup.ExitNotFound
)

// File names in a task directory.
const (
	specFile           = "spec.json"
	claimFile          = "claim"
	identityFile       = "identity.json"
	exitFile           = "exit.json"
	controlSocketFile  = "control.sock"
	workDirName        = "work"
	tmpDirName         = "tmp"
	checkpointsDirName = "checkpoints"
)

// HomeDir returns the private home directory of the task in dir. The home directory is also the
// default working directory.
func HomeDir(dir string) string { return filepath.Join(dir, workDirName) }

// TempDir returns the private temporary directory of the task in dir.
func TempDir(dir string) string { return filepath.Join(dir, tmpDirName) }

// DefaultCheckpointDir returns the checkpoint directory, below HomeDir, for a job that specifies
// none.
func DefaultCheckpointDir(dir string) string { return filepath.Join(HomeDir(dir), checkpointsDirName) }

// PruneTaskDir deletes the files of a finished task, except for the log, the exit record and the
// claim. The claim prevents the task from being started again. A retained working directory is also
// kept.
func PruneTaskDir(dir string) error {
	held := IsWorkdirRetained(dir)
	entries, err := os.ReadDir(dir)
	if err == nil {
		err = procfs.CheckNoMountsUnder(dir)
	}
	if err == nil && LocalHomeDir(dir) != HomeDir(dir) {
		err = errors.New("its files are still in the upper directory of an overlay")
	}
	if err != nil {
		return fmt.Errorf("cannot clean up the task's directory: %w", err)
	}
	for _, e := range entries {
		switch name := e.Name(); {
		case name == tasklog.DirName, name == exitFile, name == claimFile, name == ShippedFile, name == lostPathsFile:
		case held && (name == workDirName || name == retainMarkerFile || name == unstoredMarkerFile || name == PendingSavesFile):
		case held && (name == partsMarkerFile || name == supersededMarkerFile):
		default:
			err = errors.Join(err, os.RemoveAll(filepath.Join(dir, name)))
		}
	}
	return err
}

// RemoveTaskDir deletes the directory of a finished task. It fails if the directory contains a
// mount point.
func RemoveTaskDir(dir string) error {
	if err := procfs.CheckNoMountsUnder(dir); err != nil {
		return fmt.Errorf("cannot remove the task's directory: %w", err)
	}
	return os.RemoveAll(dir)
}

// Spec describes the task that a shim runs. The agent writes the spec to spec.json before handing
// the task to the shim.
type Spec struct {
	TaskID              string                `json:"task_id"`
	NodeName            string                `json:"node_name"` // for messages
	Command             []string              `json:"command"`
	Env                 []string              `json:"env"`                   // the complete environment as NAME=value; nothing is inherited
	Workdir             string                `json:"workdir"`               // absolute path; empty means HomeDir
	User                string                `json:"user"`                  // name or UID; empty means the agent's user
	Account             *processsetup.Account `json:"account"`               // User as resolved on this node; set by the Driver
	OwnedPaths          []string              `json:"owned"`                 // paths that User must own before the start
	StopSignal          string                `json:"stop_signal"`           // empty means SIGTERM
	Umask               string                `json:"umask,omitempty"`       // see RoleSpec.umask
	GraceMS             int64                 `json:"grace_ms"`              // 0 means DefaultGrace
	MemoryBytes         int64                 `json:"memory_bytes"`          // 0 means no limit
	FallbackMemoryLimit int64                 `json:"memory_most,omitempty"` // applies if MemoryBytes is 0; 0 means no limit
	NodeMemory          int64                 `json:"node_memory,omitempty"` // combined limit for all tasks on the node; 0 means no limit
	CPUMilli            int64                 `json:"cpu_milli"`             // CPU guaranteed under contention; 0 means the minimum weight
	DiskBytes           int64                 `json:"disk_bytes"`            // limit for the private directories; 0 means no limit
	PIDLimit            int                   `json:"pids"`                  // 0 means defaultPIDs
	LogMaxBytes         int64                 `json:"log_max_bytes"`
	CheckpointDir       string                `json:"save_dir"`              // optional; created below the private working directory
	CreateCheckpointDir bool                  `json:"saves"`                 // create DefaultCheckpointDir
	MemoryTierDir       string                `json:"in_memory,omitempty"`   // optional in-memory directory to which the checkpoint directory links
	InputsDir           string                `json:"inputs"`                // optional directory of inputs; mounted at /inputs in a container
	Devices             []string              `json:"devices"`               // device files: the task's own, then those of the attempt's other ranks on the node
	AllowedDevices      []string              `json:"allowed"`               // additional device files that every task on the node may use
	HiddenDir           string                `json:"hidden"`                // the agent's data directory; empty disables the sandbox
	Confined            bool                  `json:"confined,omitempty"`    // apply seccomp, because the submitter is not a node operator
	JobDir              string                `json:"job_dir"`               // optional job directory, accessible to the task
	CacheDir            string                `json:"cache,omitempty"`       // optional download cache that outlives the task
	ShortDir            string                `json:"short,omitempty"`       // short alias of the task directory, used in the environment
	SharedDirs          []string              `json:"shared,omitempty"`      // other host directories, mounted at the same paths in a container
	Image               string                `json:"image"`                 // container image; empty for a plain process
	ApptainerPath       string                `json:"runner,omitempty"`      // Apptainer binary that runs Image; empty for Docker or Podman
	UseEntrypoint       bool                  `json:"arguments,omitempty"`   // Command holds arguments for the image's entrypoint
	Mounts              []Mount               `json:"mounts,omitempty"`      // host directories to mount in the container
	Results             []string              `json:"results,omitempty"`     // output paths, relative to the working directory (possibly the image's)
	RuntimeSocket       string                `json:"engine"`                // container runtime socket; empty searches the default locations
	DeviceIDs           []string              `json:"device_ids"`            // IDs of the task's own Devices, for a container
	NodeID              string                `json:"node_id"`               // used in container names and labels
	RetryTimeoutMS      int64                 `json:"patience_ms,omitempty"` // retry limit for an unreachable runtime or registry; 0 uses the starterror defaults
	WaitForRelease      bool                  `json:"hold"`                  // prepare the task, then wait for Handle.Release
	Cgroup              string                `json:"cgroup"`                // name of the task's cgroup; set by the Driver
	ImageStoreDir       string                `json:"images,omitempty"`      // directory that tracks pulled images; set by the Driver

	PinnedImage container.ResolvedImage  `json:"pinned_image,omitzero"` // replaces the tag in Image
	Registry    container.RegistryAccess `json:"registry,omitzero"`
	Imported    *ImportedImage           `json:"imported,omitempty"` // set if the sandbox runs Image; see UseImage

	// Device files that grant access to the task's own MIG slices.
	CapabilityFiles []string `json:"capability_files,omitempty"`

	NestsContainers    bool   `json:"nests_containers,omitempty"` // the task may start Apptainer itself
	HidesFUSE          bool   `json:"hides_fuse,omitempty"`       // the cgroup allows /dev/fuse only for the task's step containers
	ReadsTrainerOutput bool   `json:"reads_trainer_output,omitempty"`
	PythonDir          string `json:"python_dir,omitempty"` // a container gets this directory in PYTHONPATH
	// The shared directory without symbolic links, if the container must not reach other jobs there.
	RealSharedDir string `json:"real_shared_dir,omitempty"`
	// Directories that a confined container cannot mount, in the format of taskfs.NewAccess.
	PrivatePaths []string `json:"private_paths,omitempty"`

	RecordDir    string                     `json:"record,omitempty"` // if the processes may outlive the task, the directory for the task's log
	GPUVariables []processsetup.GPUVariable `json:"shown,omitempty"`  // environment variables that list GPUs by index
	CPUs         []int                      `json:"cpus,omitempty"`   // CPU affinity; empty means all CPUs
	AllowedHosts []netip.AddrPort           `json:"hosts,omitempty"`  // egress allowlist, where port 0 means any port; empty means unrestricted
	Secrets      SecretFiles                `json:"secrets,omitzero"` // location of the task's secrets
	Leased       bool                       `json:"leased,omitempty"` // the task holds a gang lease; see package ganglease
	Gang         string                     `json:"gang,omitempty"`   // identifies the attempt whose containers share namespaces; empty if none

	HasCode bool `json:"code,omitempty"` // HomeDir contains uploaded code, so it overrides an image's working directory

	HasStableWorkdir bool     `json:"stable_workdir,omitempty"` // HomeDir is also mounted at StableWorkdir; requires an empty Workdir
	InputWarnings    []string `json:"input_warnings,omitempty"` // written to the task's log at the start

	HasStableInputs   bool `json:"stable_inputs,omitempty"`    // InputsDir is also mounted at StableInputsDir
	HasStableNCCLConf bool `json:"stable_nccl_conf,omitempty"` // NCCLConf is also mounted at StableNCCLConf

	Environment EnvironmentMount `json:"environment,omitzero"`
	Inputs      InputMounts      `json:"input_mounts,omitzero"`

	Volumes []Volume `json:"volumes,omitempty"`

	UnchargedBytes int64 `json:"uncharged_bytes,omitempty"` // size of other ranks' restored files, which DiskBytes does not limit

	OtherHiddenDirs []string `json:"hidden_dirs,omitempty"`    // hidden like HiddenDir, because they hold other jobs' files
	DetachedMount   string   `json:"detached_mount,omitempty"` // see sandbox.View.Detached
	VisiblePaths    []string `json:"visible_paths,omitempty"`  // additional paths that stay available in hidden directories
	AttemptDir      string   `json:"attempt_dir,omitempty"`    // optional directory that the attempt's tasks on the node share
	AttemptTempDir  string   `json:"attempt_tmp,omitempty"`    // directory in AttemptDir to which TempDir links
	HasLocalPeers   bool     `json:"local_peers,omitempty"`    // the tasks with the same AttemptDir may access each other's processes
	InAttemptDomain bool     `json:"in_domain,omitempty"`      // the shim started in the attempt's Landlock domain; set by the Driver
	InheritsView    bool     `json:"inherits_view,omitempty"`  // the shim inherited the task's mount namespace; set by the Driver

	InPIDNamespace bool `json:"in_pid_namespace,omitempty"` // the shim runs in a PID namespace without other attempts; set by the Driver

	WeightsDir string `json:"weights_dir,omitempty"` // directory that a container can read at the same path; may be empty

	ForwardedPorts []int  `json:"forwarded_ports,omitempty"` // ports on which the shim listens; see SetForwardTargets
	ForwardHost    string `json:"forward_host,omitempty"`    // address for ForwardedPorts; empty means all interfaces

	Isolation QueueIsolation `json:"isolation,omitzero"`
	Guard     ReplicaGuard   `json:"guard,omitzero"`

	OutputScope *outputlease.Scope `json:"output_scope,omitempty"` // if set, the shim renews the leases in OutputLeasesFile
}

// isBoundToAttempt reports whether the task's shim is in a domain or namespace that it shares with
// the attempt's other shims and cannot leave.
func (spec Spec) isBoundToAttempt() bool {
	return spec.InAttemptDomain || spec.InPIDNamespace && spec.HasLocalPeers
}

// isSandboxed reports whether the task's files and processes are separated from other attempts. A
// task that runs as root or as the agent's user could leave a sandbox, so nothing is hidden from it.
// In an imported image, root lacks the capabilities for that.
func (spec Spec) isSandboxed() bool {
	user := spec.Account.Credential()
	return spec.HiddenDir != "" && (user != nil && user.Uid != 0 || spec.Imported != nil)
}

// grantedDevices returns the device files that the task may open because of its allocation.
func (spec Spec) grantedDevices() []string {
	return append(slices.Clip(spec.Devices), spec.CapabilityFiles...)
}

// Mount is a host directory that is bind-mounted into a container.
type Mount struct {
	Source   string `json:"source"`
	Target   string `json:"target"`
	ReadOnly bool   `json:"read_only,omitempty"`
	// The directory from --allow-mount that contains Source; empty if the agent chose Source.
	AllowedDir string `json:"allowed_dir,omitempty"`
}

// TaskIdentity identifies the first process of a running task, even if the PID is later reused.
type TaskIdentity struct {
	TaskID     string `json:"task_id"`
	BootID     string `json:"boot_id"`
	PID        int    `json:"pid"`         // leader of the task's session and process group, in the agent's PID namespace
	StartTicks uint64 `json:"start_ticks"` // start time of PID, in clock ticks since boot
	Cgroup     string `json:"cgroup"`
	Container  string `json:"container"` // container ID; empty for a plain process
	StartedMS  int64  `json:"started_ms"`
}

// shimClaim is the content of the claim file. A shim creates the file to take a task, and holds a
// lock on the file until the task ends or the shim dies.
type shimClaim struct {
	Canceled   bool   `json:"void"` // a void claim, placed by an agent so that no shim ever starts the task
	BootID     string `json:"boot_id"`
	PID        int    `json:"pid"`
	StartTicks uint64 `json:"start_ticks"`

	ReadBytes    int64 `json:"read_bytes"` // disk I/O of the shim and its earlier tasks at the time of the claim
	WrittenBytes int64 `json:"written_bytes"`
}

// ExitState classifies how a task ended.
type ExitState string

// Exit states.
const (
	Succeeded ExitState = "succeeded" // exited with code 0
	Failed    ExitState = "failed"    // exited with another code, died of a signal, or failed to start
	Stopped   ExitState = "stopped"   // exited after a stop request
	Lost      ExitState = "lost"      // not running, and either never ran or left no exit record
)

// Exit is the record of how a task ended, stored in exit.json.
type Exit struct {
	TaskID         string    `json:"task_id"`
	State          ExitState `json:"state"`
	Code           int       `json:"exit_code"` // 128+n if killed by signal n
	Signal         int       `json:"signal"`
	Reason         string    `json:"reason"`
	StartedMS      int64     `json:"started_ms"` // 0 if the task never started
	EndedMS        int64     `json:"ended_ms"`
	LogDropped     int64     `json:"log_dropped_bytes"`
	LeftoverTree   bool      `json:"leftover_tree"`            // processes outlived the first process and were killed
	Blameless      bool      `json:"blameless,omitempty"`      // the node, container runtime or network caused the failure
	ResumeFailed   bool      `json:"resume_failed,omitempty"`  // not started, because the checkpoint to resume from was unavailable
	NoIntactCopy   bool      `json:"no_intact_copy,omitempty"` // with ResumeFailed: the failure is definite; earlier releases also failed after a timeout
	BadCopyNodes   string    `json:"bad_copy_nodes,omitempty"` // with NoIntactCopy: space-separated IDs of the other nodes that have no intact copy
	UnsavedResults string    `json:"unkept,omitempty"`         // set by releases before 0.11 for an output that was not stored

	Metrics *taskconventions.MetricSummary `json:"metrics,omitempty"` // of the task's progress lines

	LogEnd tasklog.End `json:"log_end,omitzero"` // zero if no shim recorded the end of the log

	ProgramFailed bool `json:"program_failed,omitempty"` // the task's program ended with a nonzero status
	OOMKilled     bool `json:"oom_killed,omitempty"`     // the task failed because it ran out of memory
	StatusOnly    bool `json:"status_only,omitempty"`    // Reason states nothing but the exit code or the signal

	OutputMissing bool   `json:"output_missing,omitempty"` // the program succeeded, but a declared output was not stored
	FilesNotice   string `json:"files_notice,omitempty"`   // which written files are only on this node
	SavesStored   bool   `json:"saves_stored,omitempty"`   // see Task.saves_stored

	ShimTerminated bool `json:"shim_terminated,omitempty"` // the shim received SIGTERM shortly before the task ended

	Trainer *TrainerProgress `json:"trainer,omitempty"`
}

// AmendReason replaces the reason with one that explains more than the exit status.
func (e *Exit) AmendReason(reason string) {
	e.Reason = reason
	e.StatusOnly = false
}

// exitRecord is the content of exit.json.
type exitRecord struct {
	Exit
	Typed bool `json:"typed,omitempty"` // false in the records of released shims
}

// releasedOOMPrefix starts the reason of an OOM-killed task in the records of released shims.
const releasedOOMPrefix = "OOM killed"

// inferReleasedFields derives the fields that released shims do not write from the record's reason.
func (e *Exit) inferReleasedFields() {
	e.OOMKilled = e.OOMKilled || strings.HasPrefix(e.Reason, releasedOOMPrefix)
	e.ProgramFailed = e.ProgramFailed || e.Code != 0 && strings.HasPrefix(e.Reason, taskconventions.ExitReason(e.Code))
	e.StatusOnly = e.State == Failed && (e.Reason == taskconventions.ExitReason(e.Code) || taskconventions.IsSignalReason(e.Reason))
}

// Progress is the latest progress that a task has reported.
type Progress struct {
	Step   int64              `json:"step"`
	Steps  int64              `json:"steps"`
	Values map[string]float64 `json:"values,omitempty"` // only the finite values
	TimeMS int64              `json:"time_ms"`
	Pause  string             `json:"pause,omitempty"` // reported reason why the next step will be late; see taskconventions.ParsePausePhase

	reported []taskconventions.MetricValue // like Values, but includes the values that are not finite
}

// CheckpointNotice is a task's report that a checkpoint is complete.
type CheckpointNotice struct {
	Number int64  `json:"number"` // sequence number within the task, starting at 1
	Step   int64  `json:"step"`   // negative if the task reported no step
	Path   string `json:"path"`   // exactly as the task reported it
	// Unix time in nanoseconds at which the shim read the report. Shims of earlier releases omit it.
	TimeNS int64 `json:"time_ns,omitempty"`
}

// Status is a shim's report on a task. Each Status replaces the previous Status.
type Status struct {
	Refused     string                         `json:"refused,omitempty"` // if set, the reason why the shim rejected the task
	Ready       bool                           `json:"ready,omitempty"`   // the task reached the start barrier; stays true after release
	Image       *container.ResolvedImage       `json:"image,omitempty"`   // resolved container image, set with Ready
	WaitReason  string                         `json:"waits,omitempty"`   // what delays the start, such as an unreachable registry
	RecordDir   string                         `json:"record,omitempty"`  // directory of the later task that the processes now run as; empty for the first task
	Identity    *TaskIdentity                  `json:"identity,omitempty"`
	Progress    *Progress                      `json:"progress,omitempty"`
	Metrics     *taskconventions.MetricSummary `json:"metrics,omitempty"` // of all progress lines so far
	Checkpoints []CheckpointNotice             `json:"told,omitempty"`    // the latest maxCheckpointNotices, oldest first
	Exit        *Exit                          `json:"exit,omitempty"`
	LogDropped  int64                          `json:"log_dropped_bytes,omitempty"`

	Trainer *TrainerProgress `json:"trainer,omitempty"`
}

// ErrNotStarted means that no shim has started the task and no shim ever will.
var ErrNotStarted = errors.New("the task was never started")

// ErrShimDied means that the shim exited without writing an exit record. The task's remaining
// processes have been killed.
var ErrShimDied = errors.New("the task's shim process died without recording an exit status")

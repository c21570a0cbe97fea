package taskconventions

import "time"

// PlatformLabel is the built-in node label with the node's task platform. Only nodes that can run
// uploaded code have the label.
const PlatformLabel = "task_platform"

// ProbeFilePrefix starts the name of the file with which a client tests whether a directory is
// shared with the nodes.
const ProbeFilePrefix = ".llmos-probe-"

// ProbeTokenBytes is the number of random bytes in the name of a probe file.
const ProbeTokenBytes = 16

// SnapshotRetention is how long an uploaded snapshot or a built environment is kept after its last
// use.
const SnapshotRetention = 14 * 24 * time.Hour

// EnvironmentDir is the directory in which a build job creates an environment, relative to the job's
// working directory. It is also the environment's path in the input directory of other jobs.
const EnvironmentDir = ".llmos-env"

// BuildSourcePrefix starts the name of the directory in EnvironmentDir that holds a build's copy of
// the project. The name is unique, because uv caches the wheel of a local package by its path.
const BuildSourcePrefix = "src-"

// EnvironmentRoot is the path at which a build job and all later tasks find an environment, if their
// agents can mount directories.
const EnvironmentRoot = "/run/llmos/env"

// WorkspaceInput is the path of the input with the project's files from outside the working directory,
// such as the other members of a uv workspace.
const WorkspaceInput = ".llmos-workspace"

// WeightsInfix follows the ID of a service in the name of the artifact with the service's weights.
const WeightsInfix = ".weights-"

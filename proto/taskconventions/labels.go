package taskconventions

// NVLinkDomainLabel is the node label that names the multi-node NVLink domain of the node's GPUs.
// Agents set the label, and the scheduler keeps a gang in one domain if possible.
const NVLinkDomainLabel = "nvlink_domain"

// The CLI sets these job labels to the git state of the job's code.
const (
	GitCommitLabel = "git-commit"
	GitDirtyLabel  = "git-dirty"
)

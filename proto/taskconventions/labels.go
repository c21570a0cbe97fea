package taskconventions

// NVLinkDomainLabel is the node label that names the multi-node NVLink domain of the node's GPUs.
// Agents set the label, and the scheduler keeps a gang in one domain if possible.
const NVLinkDomainLabel = "nvlink_domain"

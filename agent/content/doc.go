// Package content manages the checkpoints and artifacts on a node.
//
// [Manager] holds the replicas that the servers assign to the node, reports the node's content, and
// stages a task's inputs, code and weights. [Part] reads or fetches one rank's checkpoint.
// [Fetcher] fetches content from other nodes. [Service] handles uploads, reads and imports.
//
// Package save stores what a task produces, and package restore gives a task its directory. Both
// import this package. Packages transport/chunk and transport/swarm store and transfer the data.
package content

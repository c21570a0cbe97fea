// Package consensus replicates the state machine with Raft.
//
// Node owns the Raft instance, its stores and its transport. Proposer batches commands from many
// callers into few log entries. LinearizableReader serves reads that include every acknowledged
// write.
//
// Transport connects the servers over their shared port and verifies the identity of each peer. It
// also adds behavior that the Raft library lacks: it resumes replication as soon as an unreachable
// server returns, starts an election as soon as the leader's process exits, and restricts voting
// after a restart. A server that is replaying its log yields elections to a server that can serve
// sooner.
package consensus

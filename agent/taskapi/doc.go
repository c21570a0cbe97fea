// Package taskapi serves an HTTP API to each task on a Unix socket, $LLMOS_API. A task uses the API
// to read its metadata, report progress, submit jobs, exchange rounds with other sites and park its
// processes between attempts. The agent answers from local state where possible and otherwise calls
// the leader on behalf of the task's attempt. Requests for the cluster's HTTP or gRPC API are proxied
// to a server.
//
// Any local user can connect to a socket, because a task's user does not always exist on the host.
// The agent identifies the calling process with SO_PEERCRED and serves only descendants of the
// task's shim or processes in its container. It rejects processes of other tasks, even those of the
// same Unix user. This check has the following limits:
//
//   - A task can pass its connection to another process.
//   - Ranks of one attempt that share a PID namespace may be confused if their cgroups do not
//     distinguish them.
//   - Before Linux 6.5, a process that reuses the PID of a caller that has just exited is accepted.
//   - If the container runtime runs outside the agent's PID namespace, the agent compares only the
//     user ID. Container tasks of the same user are then indistinguishable.
//
// A socket exists while both its task and the agent are running. A restarted agent recreates the
// socket when it adopts the task, and clients retry until then.
package taskapi

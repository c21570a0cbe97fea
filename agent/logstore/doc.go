// Package logstore retains, replicates and serves task logs.
//
// [TaskDirRetention] deletes the directories and logs of ended tasks according to their queue's
// retention rules, and their working directories if the node needs the space. [Replicator] copies
// the logs of running tasks to other nodes or to an external directory or bucket. It also stores
// replicas of other nodes' logs. [Service] serves both local logs and replicas.
// A drained node hands over the logs that no node in service has.
//
// An offset counts the bytes that a task has written and is the same in every replica. A reader can
// therefore switch replicas without losing or repeating output. The servers choose the replicas and
// the retention rules.
package logstore

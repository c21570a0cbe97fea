package clibase

import (
	"context"

	"llmos/cmd/llmos/credentials"
	"llmos/server/jobinput"
)

// This file selects the queue of a job that names none. The context's default queue comes first. If
// there is none, the servers use the caller's only queue, or else the queue "default".

// ContextQueue returns the default queue of the session's context, or "".
func (s *Session) ContextQueue() string {
	if s.TaskSocket != "" {
		return ""
	}
	return credentials.ContextQueue(s.ClientDir, s.ClientConfig.ClusterID)
}

// DefaultQueue returns the queue of a job that names none, or "" for the queue "default".
func (s *Session) DefaultQueue(ctx context.Context) (string, error) {
	if queue := s.ContextQueue(); queue != "" || s.TaskSocket != "" {
		return queue, nil
	}
	return jobinput.DefaultQueue(ctx, s)
}

// DefaultQueueName names the queue of a job for which nothing else selects one.
const DefaultQueueName = jobinput.DefaultQueueName

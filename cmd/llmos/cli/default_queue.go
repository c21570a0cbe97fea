package cli

import (
	"context"

	"llmos/cmd/llmos/credentials"
	"llmos/server/jobinput"
)

// This file selects the queue of a job that names none. The context's default queue comes first. If
// there is none, the servers use the caller's only queue, or else the queue "default".

// contextQueue returns the default queue of the session's context, or "".
func (s *session) contextQueue() string {
	if s.taskSocket != "" {
		return ""
	}
	return credentials.ContextQueue(s.clientDir, s.clientConfig.ClusterID)
}

// defaultQueue returns the queue of a job that names none, or "" for the queue "default".
func (s *session) defaultQueue(ctx context.Context) (string, error) {
	if queue := s.contextQueue(); queue != "" || s.taskSocket != "" {
		return queue, nil
	}
	return jobinput.DefaultQueue(ctx, s)
}

const defaultQueueName = jobinput.DefaultQueueName

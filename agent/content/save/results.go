package save

import (
	"sync"

	"llmos/agent/content"
)

// Results stores the outputs and the written files of a node's tasks. It is safe for concurrent
// use.
type Results struct {
	manager *content.Manager

	mu      sync.Mutex
	pending map[string]pendingSaves // by task directory
}

// NewResults returns a Results that adds the files to the store of manager.
func NewResults(manager *content.Manager) *Results {
	return &Results{manager: manager, pending: map[string]pendingSaves{}}
}

package content

import (
	"context"
	"os"
	"sync"
)

// sharedCopies lets the tasks that a node stages at the same time use one copy of their files, as they
// would on a shared file system. The zero value is ready for use.
type sharedCopies struct {
	mu     sync.Mutex
	copies map[string]*sharedCopy
}

// sharedCopy is a directory from which tasks link their files.
type sharedCopy struct {
	dir    string
	users  int           // guarded by sharedCopies.mu
	turn   chan struct{} // holds a value while a task is checking or creating dir
	exists bool          // guarded by turn
}

// acquire returns the copy that key identifies. The first caller's dir becomes its location. The last
// call to release deletes the directory.
func (s *sharedCopies) acquire(key, dir string) (c *sharedCopy, release func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.copies == nil {
		s.copies = map[string]*sharedCopy{}
	}
	if c = s.copies[key]; c == nil {
		c = &sharedCopy{dir: dir, turn: make(chan struct{}, 1)}
		s.copies[key] = c
	}
	c.users++
	return c, func() {
		s.mu.Lock()
		c.users--
		isLast := c.users == 0
		if isLast {
			delete(s.copies, key)
		}
		s.mu.Unlock()
		if isLast {
			_ = os.RemoveAll(c.dir) // otherwise it is deleted with the task's directory
		}
	}
}

// ensure calls create unless another task's call has succeeded.
func (c *sharedCopy) ensure(ctx context.Context, create func() error) error {
	select {
	case c.turn <- struct{}{}:
		defer func() { <-c.turn }()
	case <-ctx.Done():
		return ctx.Err()
	}
	if c.exists {
		return nil
	}
	err := create()
	c.exists = err == nil
	return err
}

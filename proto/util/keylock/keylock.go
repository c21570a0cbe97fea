// Package keylock provides a lock for each key. A wait for a lock ends with its context.
package keylock

import (
	"context"
	"sync"
)

// Locks is ready to use, and needs memory only for the locks that are held.
type Locks struct {
	released sync.Map // a channel for each held key
}

// TryLock returns a function that releases the lock, or else a channel that is closed when the holder has released the lock.
func (l *Locks) TryLock(key string) (unlock func(), busy <-chan struct{}) {
	released := make(chan struct{})
	if other, isHeld := l.released.LoadOrStore(key, released); isHeld {
		return nil, other.(chan struct{})
	}
	return func() {
		l.released.Delete(key)
		close(released)
	}, nil
}

// Lock waits for the lock, and returns a function that releases it.
func (l *Locks) Lock(ctx context.Context, key string) (unlock func(), err error) {
	for {
		unlock, busy := l.TryLock(key)
		if unlock != nil {
			return unlock, nil
		}
		select {
		case <-busy:
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

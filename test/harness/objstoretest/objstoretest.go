// Package objstoretest provides stores for the tests of packages that use package objstore.
package objstoretest

import (
	"context"
	"iter"
	"slices"

	"llmos/transport/objstore"
)

// Reversed returns a view of s that lists objects in reverse order. The view stands in for a service
// that does not sort its listings.
func Reversed(s objstore.Store) objstore.Store { return reversedStore{s} }

type reversedStore struct{ objstore.Store }

// List implements objstore.Store.
func (s reversedStore) List(ctx context.Context, prefix string) iter.Seq2[objstore.ObjectInfo, error] {
	return func(yield func(objstore.ObjectInfo, error) bool) {
		var objects []objstore.ObjectInfo
		for o, err := range s.Store.List(ctx, prefix) {
			if err != nil {
				yield(o, err)
				return
			}
			objects = append(objects, o)
		}
		for _, o := range slices.Backward(objects) {
			if !yield(o, nil) {
				return
			}
		}
	}
}

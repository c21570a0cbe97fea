package content

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
)

func TestBusyStoreDelaysOnlyItsOwnUploads(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var slots uploadSlots
		var releases []func()
		acquire := func(location string) {
			release, err := slots.acquire(t.Context(), location)
			if err != nil {
				t.Fatalf("acquire(%s) returned %v, want a slot", location, err)
			}
			releases = append(releases, release)
		}
		for range maxUploadsPerStore {
			acquire("silent")
		}
		ctx, cancel := context.WithCancel(t.Context())
		waiting := make(chan error)
		go func() {
			_, err := slots.acquire(ctx, "silent")
			waiting <- err
		}()
		synctest.Wait()
		for i := range maxActiveStores - 1 {
			acquire(fmt.Sprint("store-", i))
		}
		const want = "the node is already uploading to 64 other stores"
		if _, err := slots.acquire(t.Context(), "extra"); fmt.Sprint(err) != want {
			t.Errorf("acquire(extra) returned %v, want %s", err, want)
		}
		cancel()
		if err := <-waiting; !errors.Is(err, context.Canceled) {
			t.Errorf("acquire(silent) returned %v, want %v", err, context.Canceled)
		}
		for _, release := range releases {
			release()
		}
		if len(slots.stores) != 0 {
			t.Errorf("release() left %d stores, want 0", len(slots.stores))
		}
	})
}

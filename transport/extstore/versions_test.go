package extstore

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/objstoretest"
	"llmos/transport/objstore"
)

var trainQuery = Query{Queue: "vision/detection", Job: "train"}

// readDenyingStore fails to read the objects whose names end in a suffix.
type readDenyingStore struct {
	objstore.Store
	suffix string
}

func (s readDenyingStore) Get(ctx context.Context, name string, offset, length int64) (io.ReadCloser, error) {
	if strings.HasSuffix(name, s.suffix) {
		return nil, objstore.ErrForbidden
	}
	return s.Store.Get(ctx, name, offset, length)
}

// checkReadableStepsEqual compares the readable steps and their weights with want, such as "2=new 1=old".
func checkReadableStepsEqual(t *testing.T, s *Store, want string, wantUnreadable int) {
	t.Helper()
	l, err := s.List(t.Context(), trainQuery, 10)
	mustSucceed(t, err)
	var steps []string
	for _, v := range l.Versions {
		weights, err := pullWeights(t, s, v)
		mustSucceed(t, err)
		steps = append(steps, fmt.Sprintf("%d=%s", v.Number, weights))
	}
	if got := strings.Join(steps, " "); got != want || len(l.Unreadable) != wantUnreadable {
		t.Errorf("List() returned %q and the errors %v, want %q and %d errors", got, l.Unreadable, want, wantUnreadable)
	}
}

func newestVersion(t *testing.T, s *Store) *pb.StoredVersion {
	t.Helper()
	found, err := s.Find(t.Context(), trainQuery, 1)
	mustSucceed(t, err)
	return found[0]
}

func TestUnsortedListingFindsAndKeepsNewestSteps(t *testing.T) {
	s, _ := newStore(t)
	s.objects = objstoretest.Reversed(s.objects)
	for step, weights := range []string{"a", "b", "c", "d"} {
		storeStep(t, s, "train-1", 1000, int64(step+1), weights)
	}
	checkReadableStepsEqual(t, s, "4=d 3=c", 0)
}

func TestUnreadableNewestVersionIsReportedAndSkipped(t *testing.T) {
	s, dir := newStore(t)
	storeStep(t, s, "train-1", 1000, 1, "a")
	storeStep(t, s, "train-1", 1000, 2, "b")
	v := newestVersion(t, s)
	mustSucceed(t, os.WriteFile(filepath.Join(dir, versionsDir(v), "readme.json"), nil, 0o600))
	mustSucceed(t, os.WriteFile(filepath.Join(dir, versionObject(v)), []byte("{}"), 0o600))
	checkReadableStepsEqual(t, s, "1=a", 1)

	want := "the object " + versionObject(v) + " in the store is missing or corrupt: the content does not match the name; " +
		"the newest readable version is train-1@1 (hint: to use that version, specify train-1@1)"
	if _, err := s.Find(t.Context(), trainQuery, 1); fmt.Sprint(err) != want {
		t.Errorf("Find() returned %v, want %s", err, want)
	}
	if _, err := s.Find(t.Context(), Query{Queue: v.Queue, Job: "train-1", Number: 1}, 1); err != nil {
		t.Errorf("Find(train-1@1) returned %v, want step 1", err)
	}
}

func TestPruningKeepsContentThatUnreadableVersionMayUse(t *testing.T) {
	for layout, upload := range uploadFuncsByLayout {
		t.Run(layout, func(t *testing.T) {
			s, dir := newStore(t)
			healthy := s.objects
			save := func(step int64, weights string) {
				v, c := newStep(t, "train-1", 1000, step, []byte(weights))
				mustSucceed(t, upload(s, t.Context(), v, v.Parts[0], c))
				mustSucceed(t, s.Commit(t.Context(), v, 2))
				backdateFiles(t, dir)
			}
			save(1, "same")
			save(2, "other")
			save(3, "same")
			s.objects = readDenyingStore{healthy, "+3.json"}
			save(4, "d")
			checkReadableStepsEqual(t, s, "4=d 2=other", 1)
			if got := newestVersion(t, s).Number; got != 4 {
				t.Errorf("Find() returned step %d, want 4", got)
			}
			s.objects = healthy
			checkReadableStepsEqual(t, s, "4=d 3=same 2=other", 0)

			s.objects = readDenyingStore{healthy, "+3.json"}
			save(5, "e")
			checkReadableStepsEqual(t, s, "5=e 4=d", 0)
			checkNoUnusedObjects(t, s)
		})
	}
}

func TestListFailsIfStoreRejectsManyReads(t *testing.T) {
	s, _ := newStore(t)
	for job := range maxFailedReads + 2 {
		storeStep(t, s, fmt.Sprint("train-", job), 1000, int64(min(job, 1)), "weights")
	}
	s.objects = readDenyingStore{s.objects, "+1.json"}
	if _, err := s.List(t.Context(), trainQuery, 100); !errors.Is(err, objstore.ErrForbidden) {
		t.Errorf("List() returned %v, want %v", err, objstore.ErrForbidden)
	}
}

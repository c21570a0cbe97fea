package jobtest

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"llmos/test/harness/jobhistory"
)

// historyT turns a fatal error of the harness into the result of one run, so that the run can be repeated.
type historyT struct{ ctx context.Context }

type fatalError struct{ error }

func (t historyT) Context() context.Context { return t.ctx }
func (t historyT) Helper()                  {}
func (t historyT) Fatal(args ...any)        { t.Fatalf("%s", fmt.Sprint(args...)) }
func (t historyT) Fatalf(format string, args ...any) {
	panic(fatalError{fmt.Errorf(format, args...)})
}

// runHistory returns the first difference between a new cluster and a shared directory.
func runHistory(t *testing.T, base string, h jobhistory.History) (err error) {
	dir, err := os.MkdirTemp(base, "")
	failOnError(t, err)
	defer os.RemoveAll(dir)
	c := newHistoryCluster(historyT{t.Context()}, dir)
	defer func() {
		p := recover()
		if fatal, isFatal := p.(fatalError); isFatal {
			err = fatal
		} else if p != nil {
			panic(p)
		}
		if err != nil {
			err = fmt.Errorf("%w\n%s", err, c.describe())
		}
		c.close()
	}()
	return jobhistory.Run(h, c, filepath.Join(dir, "oracle"))
}

func checkHistories(t *testing.T, histories []jobhistory.Named) {
	base := fastTempDir(t)
	for _, h := range histories {
		t.Run(h.Name, func(t *testing.T) {
			t.Parallel()
			err := runHistory(t, base, h.History)
			if err == nil {
				return
			}
			if os.Getenv("LLMOS_HISTORY") != "" {
				t.Fatal(err)
			}
			short := jobhistory.Shrink(h.History, func(h jobhistory.History) bool {
				shortErr := runHistory(t, base, h)
				if shortErr != nil {
					err = shortErr
				}
				return shortErr != nil
			})
			t.Errorf("%v\nTo repeat the run, set LLMOS_HISTORY to a file with this script:\n%s", err, short)
		})
	}
}

// TestJobHistories runs generated jobs of at least three attempts. See package jobhistory.
func TestJobHistories(t *testing.T) {
	seeds := []uint64{1, 2, 3, 4, 5, 6, 7, 8}
	if testing.Short() {
		seeds = seeds[:2]
	}
	checkHistories(t, jobhistory.Select(t, seeds...))
}

// TestKnownJobHistories runs the scripts in testdata. Each script shows one promise.
func TestKnownJobHistories(t *testing.T) {
	if testing.Short() {
		t.Skip("takes several seconds")
	}
	files, err := filepath.Glob("testdata/*.txt")
	failOnError(t, err)
	if len(files) == 0 {
		t.Fatal("testdata has no scripts, want at least one")
	}
	var histories []jobhistory.Named
	for _, file := range files {
		histories = append(histories, jobhistory.Load(t, file))
	}
	checkHistories(t, histories)
}

package objstore

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"pgregory.net/rapid"

	"llmos/test/harness/fakes3"
)

// openStoresByKind returns one Store of each kind, keyed by kind.
func openStoresByKind(t *testing.T) map[string]Store {
	t.Helper()
	out := map[string]Store{}
	for kind, location := range map[string]string{"folder": filepath.Join(t.TempDir(), "made", "here"),
		"bucket": fakes3.NewBucket(t)} {
		s, err := Open(location)
		if err != nil {
			t.Fatal(err)
		}
		out[kind] = s
	}
	return out
}

func putText(s Store, name, text string) error {
	return s.Put(context.Background(), name, strings.NewReader(text), int64(len(text)))
}

func getText(s Store, name string, offset, length int64) (string, error) {
	r, err := s.Get(context.Background(), name, offset, length)
	if err != nil {
		return "", err
	}
	data, err := io.ReadAll(r)
	return string(data), errors.Join(err, r.Close())
}

func listObjectNames(s Store, prefix string) string {
	var out []string
	for info, err := range s.List(context.Background(), prefix) {
		if err != nil {
			return err.Error()
		}
		out = append(out, fmt.Sprintf("%s:%d", info.Name, info.Bytes))
	}
	return strings.Join(out, " ")
}

func TestEveryBackendSupportsPutGetListAndDelete(t *testing.T) {
	for kind, s := range openStoresByKind(t) {
		t.Run(kind, func(t *testing.T) {
			for _, name := range []string{"a/b/1", "a/b/2", "a-b/3", "a/c", "a=b@c+d_e.f"} {
				if err := putText(s, name, "old "+name); err != nil {
					t.Fatal(err)
				}
			}
			if err := putText(s, "a/c", "0123456789"); err != nil {
				t.Fatal(err)
			}
			for _, c := range []struct {
				offset, length int64
				want           string
			}{{0, -1, "0123456789"}, {3, -1, "3456789"}, {0, 1, "0"}, {0, 3, "012"}, {8, 5, "89"}, {4, 0, ""}, {0, 0, ""}, {10, -1, ""}, {99, 3, ""}} {
				if got, err := getText(s, "a/c", c.offset, c.length); got != c.want || err != nil {
					t.Errorf("Get() of %d bytes from offset %d = %q, %v, want %q", c.length, c.offset, got, err, c.want)
				}
			}
			for prefix, want := range map[string]string{"": "a-b/3:9 a/b/1:9 a/b/2:9 a/c:10 a=b@c+d_e.f:15", "a/": "a/b/1:9 a/b/2:9 a/c:10",
				"a/b": "a/b/1:9 a/b/2:9", "a/b/2": "a/b/2:9", "x/y": "", "a/c/": ""} {
				if got := listObjectNames(s, prefix); got != want {
					t.Errorf("List(%q) = %s, want %s", prefix, got, want)
				}
			}
			for _, name := range []string{"a/b/1", "a/b/2", "a/b/2", "never/was"} {
				if err := s.Delete(context.Background(), name); err != nil {
					t.Error(err)
				}
			}
			if got := listObjectNames(s, "a/"); got != "a/c:10" {
				t.Errorf("List(\"a/\") after Delete() = %s, want a/c:10", got)
			}
			for _, name := range []string{"a/b/1", "a/b", "never/was", "a/c/d"} {
				if _, err := getText(s, name, 0, -1); !errors.Is(err, ErrNotFound) {
					t.Errorf("Get(%q) returned %v, want ErrNotFound", name, err)
				}
			}
		})
	}
}

// TestInvalidObjectNamesAreRejected checks that no object name can refer to a path outside the
// store or to a partially written file.
func TestInvalidObjectNamesAreRejected(t *testing.T) {
	for kind, s := range openStoresByKind(t) {
		for _, name := range []string{"", "/", "a//b", "../a", "a/..", "a/", "/a", ".put-1", "a b", "ä", "a\x00", strings.Repeat("a", maxNameSegmentBytes+1), strings.Repeat("a/", maxNameBytes)} {
			if err := putText(s, name, "x"); err == nil {
				t.Errorf("%s: Put(%q) succeeded, want an error for the invalid name", kind, name)
			}
			if _, err := getText(s, name, 0, -1); err == nil || s.Delete(context.Background(), name) == nil {
				t.Errorf("%s: Get() or Delete() of %q succeeded, want an error for the invalid name", kind, name)
			}
		}
		if got := listObjectNames(s, "../"); got != "" {
			t.Errorf("%s: List(\"../\") = %s, want no objects", kind, got)
		}
	}
}

// TestPutIsAtomic checks that an incomplete Put creates no object, and that a reader of an object
// that is being replaced sees either the old or the new version.
func TestPutIsAtomic(t *testing.T) {
	for kind, s := range openStoresByKind(t) {
		if err := s.Put(context.Background(), "short", strings.NewReader("abc"), 5); err == nil {
			t.Errorf("%s: Put() of 3 bytes with size 5 succeeded, want an error", kind)
		}
		if _, err := getText(s, "short", 0, -1); !errors.Is(err, ErrNotFound) {
			t.Errorf("%s: Get() after an incomplete Put() returned %v, want ErrNotFound", kind, err)
		}
		versions := []string{strings.Repeat("a", 300_000), strings.Repeat("b", 200_000)}
		if err := putText(s, "x", versions[0]); err != nil {
			t.Fatal(err)
		}
		var writing sync.WaitGroup
		writing.Go(func() {
			for i := range 20 {
				if err := putText(s, "x", versions[i%2]); err != nil {
					t.Error(err)
				}
			}
		})
		for range 20 {
			if got, err := getText(s, "x", 0, -1); err != nil || got != versions[0] && got != versions[1] {
				t.Errorf("%s: Get() during a replacement returned %d bytes and error %v, want the old or the new version", kind, len(got), err)
			}
		}
		writing.Wait()
	}
}

func TestDirectoryAndS3StoresListInSameOrder(t *testing.T) {
	if testing.Short() {
		t.Skip("slow test; run make test-all")
	}
	two := openStoresByKind(t)
	rapid.Check(t, func(t *rapid.T) {
		made := rapid.SliceOfNDistinct(rapid.StringMatching(`[ab]/[ab=-]{1,2}/[ab]`), 1, 12, rapid.ID).Draw(t, "names")
		prefix := rapid.StringMatching(`([ab](/[ab=-]?)?)?`).Draw(t, "prefix")
		for _, s := range two {
			for _, name := range made {
				if err := putText(s, name, name); err != nil {
					t.Fatal(err)
				}
			}
		}
		if a, b := listObjectNames(two["folder"], prefix), listObjectNames(two["bucket"], prefix); a != b {
			t.Fatalf("List(%q) = %s in the directory store\nand %s in the S3 store, want equal results", prefix, a, b)
		}
		for _, s := range two {
			for _, name := range made {
				if err := s.Delete(context.Background(), name); err != nil {
					t.Fatal(err)
				}
			}
		}
	})
}

func TestInvalidStoreLocationGetsClearError(t *testing.T) {
	file := filepath.Join(t.TempDir(), "file")
	if err := os.WriteFile(file, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	for location, want := range map[string]string{
		"relative":                    `invalid storage location "relative"`,
		"gs://bucket":                 `invalid storage location "gs://bucket"`,
		"s3://":                       `invalid storage location "s3:"`,
		"s3://b?endpoint=ftp://x":     `invalid S3 endpoint "ftp://x"`,
		"s3://b?endpiont=https://x:1": "s3://b?endpiont=https://x:1 has the unknown option endpiont",
		"s3://b/../c":                 `invalid object name "../c"`,
		file:                          "cannot create the storage directory " + file,
	} {
		if s, err := Open(location); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("Open(%q) = %v, %v, want an error that contains %q", location, s, err, want)
		}
	}
}

// TestLargeObjectCanBeWrittenAndRead uses an object above the S3 client's default threshold for
// multipart uploads.
func TestLargeObjectCanBeWrittenAndRead(t *testing.T) {
	data := bytes.Repeat([]byte("0123456789abcdef"), 20<<20/16)
	for kind, s := range openStoresByKind(t) {
		if err := s.Put(context.Background(), "large", bytes.NewReader(data), int64(len(data))); err != nil {
			t.Fatal(err)
		}
		if got, err := getText(s, "large", int64(len(data))-5, -1); got != "bcdef" || err != nil {
			t.Errorf("%s: Get() of the last 5 bytes = %q, %v, want \"bcdef\"", kind, got, err)
		}
	}
}

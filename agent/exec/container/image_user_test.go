package container

import (
	"archive/tar"
	"bytes"
	"context"
	"io"
	"testing"
)

// fakeImageArchive returns an OpenArchiveFunc that serves the given files, as a container runtime
// serves the files of an image.
func fakeImageArchive(t *testing.T, files map[string]string) OpenArchiveFunc {
	return func(_ context.Context, path string) (io.ReadCloser, error) {
		text, found := files[path]
		if !found {
			return nil, nil
		}
		var b bytes.Buffer
		w := tar.NewWriter(&b)
		if err := w.WriteHeader(&tar.Header{Name: path, Size: int64(len(text)), Mode: 0o644, Typeflag: tar.TypeReg}); err != nil {
			t.Fatal(err)
		}
		if _, err := io.WriteString(w, text); err != nil {
			t.Fatal(err)
		}
		return io.NopCloser(&b), w.Close()
	}
}

func TestImageUserLookupDetectsRoot(t *testing.T) {
	full := fakeImageArchive(t, map[string]string{"/etc/passwd": "root:x:0:0::/root:/bin/sh\napp:x:1001:50::/home/app:/bin/sh\n", "/etc/group": "staff:x:50:\nvideo:x:44:app\n"})
	bare := fakeImageArchive(t, nil)
	for _, c := range []struct {
		name string
		open OpenArchiveFunc
		want ImageUser
		bad  bool
	}{
		{"app", full, ImageUser{1001, 50}, false},
		{"1001", full, ImageUser{1001, 50}, false},
		{"app:video", full, ImageUser{1001, 44}, false},
		{"2000", full, ImageUser{2000, 0}, false},
		{"2000", bare, ImageUser{2000, 0}, false},
		{"2000:7", bare, ImageUser{2000, 7}, false},
		{"app", bare, ImageUser{}, true},
	} {
		got, err := LookupImageUser(t.Context(), c.name, c.open)
		if got != c.want || (err != nil) != c.bad {
			t.Errorf("LookupImageUser(%s) = %+v, %v; want %+v and an error: %v", c.name, got, err, c.want, c.bad)
		}
	}
	for name, want := range map[string]bool{"": true, "root": true, "0:0": true, "root:video": true, "app": false, "1000": false} {
		if IsRootUser(name) != want {
			t.Errorf("IsRootUser(%q) = %v, want %v", name, !want, want)
		}
	}
}

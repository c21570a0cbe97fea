package savetree

import (
	"encoding/json"
	"errors"
	"io/fs"
	"maps"
	"reflect"
	"testing"
	"time"

	"llmos/transport/chunk"
)

// fileEntry returns an entry with one regular file.
func fileEntry(name string, changed time.Duration) Entry {
	return Entry{Path: name, Kind: Side, Series: name, Step: NoStep, Files: []File{{Path: name, Mode: 0o644, Changed: int64(changed)}}}
}

func TestIndexKeepsAnyFileName(t *testing.T) {
	want := &Index{Name: "100%", Primary: "a\xff b", Entries: []Entry{fileEntry("a\xff b", 1)}, Removed: []Removal{{Path: "%41"}}}
	data, err := want.Encode()
	if err != nil {
		t.Fatal(err)
	}
	if got, err := Decode(data); err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("Decode(Encode()) = %+v, %v, want %+v", got, err, want)
	}
}

// Release 0.10.0 rejects an index whose modes have other bits than the type and the permissions.
func TestIndexStoresBitsOfDirectoriesOutsideTheMode(t *testing.T) {
	want := &Index{Parents: []File{{Path: "a", Mode: fs.ModeDir | DirBits | 0o770}}}
	data, err := want.Encode()
	if err != nil {
		t.Fatal(err)
	}
	var stored struct{ Parents []struct{ Mode fs.FileMode } }
	if err := json.Unmarshal(data, &stored); err != nil || stored.Parents[0].Mode != fs.ModeDir|0o770 {
		t.Errorf("the index is %s, %v, want only the type and the permissions in the mode", data, err)
	}
	if got, err := Decode(data); err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("Decode(Encode()) = %+v, %v, want %+v", got, err, want)
	}
}

func TestDecodeRejectsPathsOutsideTheDirectory(t *testing.T) {
	for _, text := range []string{
		`{"primary": "../x"}`,
		`{"entries": [{"path": "/etc"}]}`,
		`{"entries": [{"path": "%2e%2e/x"}]}`,
		`{"entries": [{"path": "a", "files": [{"path": "a/../../x"}]}]}`,
		`{"entries": [{"path": "a", "files": [{"path": "b"}]}]}`,
		`{"entries": [{"path": "a", "files": [{"path": "a", "mode": 8388608}]}]}`, // setuid
		`{"entries": `,
	} {
		if _, err := Decode([]byte(text)); !errors.Is(err, chunk.ErrCorrupt) {
			t.Errorf("Decode(%s) = %v, want ErrCorrupt", text, err)
		}
	}
}

func TestMergeChoosesThePartOfEachPath(t *testing.T) {
	link := fileEntry("link", time.Minute)
	link.Files[0].Mode = fs.ModeSymlink
	link.Files[0].Link = "/etc"
	parts := []*Index{
		{Rank: 0, Entries: []Entry{fileEntry("later", time.Second), link, fileEntry("same", time.Minute)}, Removed: []Removal{{Path: "deleted", Before: int64(time.Minute)}}},
		{Rank: 1, Entries: []Entry{fileEntry("deleted", time.Second), fileEntry("later", time.Minute), fileEntry("link/passwd", time.Minute), fileEntry("same", time.Minute+time.Second)}},
	}
	for rank, want := range []map[string]int{
		{"later": 1, "link": 0, "same": 0},
		{"later": 1, "link": 0, "same": 1},
		{"later": 1, "link": 0, "same": 0}, // a new rank
	} {
		got := map[string]int{}
		for name, f := range Merge(parts, 0, int32(rank)).FilesByPath() {
			got[name] = f.Part
		}
		if !maps.Equal(got, want) {
			t.Errorf("Merge() for rank %d chose the parts %v, want %v", rank, got, want)
		}
	}
}

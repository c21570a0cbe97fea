package envbuild

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"llmos/agent/envspec"
	"llmos/agent/recordfile"
)

// This file keeps built wheels. Each wheel is an entry KEY/ID, a directory with the wheel and its record.
// Stored wheels outlive upgrades, so a build skips every entry that it cannot read.

const (
	// maxStoredWheelBytes limits the wheels that a build passes on to later builds.
	maxStoredWheelBytes = 4 << 30
	// maxStoredWheels limits the number of those wheels.
	maxStoredWheels = 500
	// wheelRetention is how long builds pass on a wheel that no build uses.
	wheelRetention = 30 * 24 * time.Hour

	nodeWheelsDir   = "llmos-wheels" // in the node's download cache
	wheelRecordFile = "record.json"
	wheelIndexFile  = "index.json" // has a list of wheelUse
)

// wheelRecord describes a wheel, and the parts of the environment that its build has used.
type wheelRecord struct {
	Wheel   string            `json:"wheel"`             // file name
	Digest  string            `json:"digest"`            // of the wheel
	Files   map[string]string `json:"files,omitempty"`   // digests of the opened files, by path in the environment
	Lookups map[string]bool   `json:"lookups,omitempty"` // whether the environment had each package that the build looked for

	Listings map[string]string `json:"listings,omitempty"` // see digestListing
	Node     map[string]string `json:"node,omitempty"`     // see nodeDigester.digest

	Variables []string `json:"variables,omitempty"` // the environment variables that the build has read
	// HasUnobservedReads is true if the build can have read more variables, which Scripts then name.
	HasUnobservedReads bool     `json:"has_unobserved_reads,omitempty"`
	Scripts            []string `json:"scripts,omitempty"` // absolute, or relative to the package
	Values             string   `json:"values"`            // see digestVariables

	ToolVariables envspec.ToolVariables `json:"tool_variables"`
}

// wheelUse is the last use of an entry. The time is rounded to a day, so that most builds publish the
// content that they have received, which creates no new artifact version.
type wheelUse struct {
	Entry string    `json:"entry"`
	Day   time.Time `json:"day"`
}

// wheelStore finds and adds wheels. It is safe for concurrent use.
type wheelStore struct {
	node     string // the wheels that this node has built, also in builds that failed
	received string // the wheels of earlier builds on any node; read-only, and may be missing

	mu   sync.Mutex
	used map[string]string // the directories of the entries that this build has used, by entry
}

func (s *wheelStore) markUsed(base, entry string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.used[entry] = filepath.Join(base, entry)
}

// restore copies a wheel with the given key and a matching record to dir. It returns the wheel's name, or "".
func (s *wheelStore) restore(key string, matches func(wheelRecord) bool, dir string) string {
	for _, base := range []string{s.node, s.received} {
		if base == "" {
			continue
		}
		ids, _ := os.ReadDir(filepath.Join(base, key))
		for _, id := range ids {
			entry := filepath.Join(key, id.Name())
			var r wheelRecord
			err := recordfile.ReadJSON(filepath.Join(base, entry, wheelRecordFile), &r)
			if err != nil || filepath.Base(r.Wheel) != r.Wheel || !matches(r) {
				continue
			}
			to := filepath.Join(dir, r.Wheel)
			if copyFile(os.Open, filepath.Join(base, entry, r.Wheel), os.OpenFile, to) == nil && digestFile(to) == r.Digest {
				s.markUsed(base, entry)
				return r.Wheel
			}
			_ = os.Remove(to) // the build backend overwrites the file
		}
	}
	return ""
}

// add stores the wheel in file. It replaces a wheel that was built from the same inputs.
func (s *wheelStore) add(key string, r wheelRecord, file string) error {
	id := envspec.Digest(r.Files, fmt.Sprint(r.Lookups), r.Listings, r.Node, r.Values, map[string]string(r.ToolVariables))
	entry := filepath.Join(key, id)
	if err := os.MkdirAll(filepath.Join(s.node, key), 0o755); err != nil {
		return err
	}
	temporary, err := os.MkdirTemp(s.node, "new-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(temporary)
	r.Digest = digestFile(file)
	err = copyFile(os.Open, file, os.OpenFile, filepath.Join(temporary, r.Wheel))
	if err := errors.Join(err, writeJSON(filepath.Join(temporary, wheelRecordFile), r)); err != nil {
		return err
	}
	if err := os.RemoveAll(filepath.Join(s.node, entry)); err != nil {
		return err
	}
	if err := os.Rename(temporary, filepath.Join(s.node, entry)); err != nil {
		return err
	}
	s.markUsed(s.node, entry)
	return nil
}

// export writes the most recently used wheels to dir, up to maxBytes. Later builds receive that directory.
func (s *wheelStore) export(dir string, now time.Time, maxBytes int64) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	var uses []wheelUse
	_ = recordfile.ReadJSON(filepath.Join(s.received, wheelIndexFile), &uses) // the first build receives nothing
	uses = slices.DeleteFunc(uses, func(u wheelUse) bool {
		return s.used[u.Entry] != "" || now.Sub(u.Day) > wheelRetention || !filepath.IsLocal(u.Entry)
	})
	var current []wheelUse
	for entry := range s.used {
		current = append(current, wheelUse{entry, now.UTC().Truncate(24 * time.Hour)})
	}
	newestFirst := func(a, b wheelUse) int { return cmp.Or(b.Day.Compare(a.Day), cmp.Compare(a.Entry, b.Entry)) }
	slices.SortFunc(current, newestFirst)
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	kept := []wheelUse{}
	for _, u := range slices.Concat(current, uses) {
		from := cmp.Or(s.used[u.Entry], filepath.Join(s.received, u.Entry))
		size := directorySize(from)
		if size > maxBytes || len(kept) == maxStoredWheels {
			continue
		}
		if to := filepath.Join(dir, u.Entry); os.CopyFS(to, os.DirFS(from)) != nil {
			_ = os.RemoveAll(to) // restore verifies every wheel
			continue
		}
		maxBytes -= size
		kept = append(kept, u)
	}
	slices.SortFunc(kept, newestFirst)
	return writeJSON(filepath.Join(dir, wheelIndexFile), kept)
}

func directorySize(dir string) (size int64) {
	entries, _ := os.ReadDir(dir)
	for _, e := range entries {
		if info, err := e.Info(); err == nil {
			size += info.Size()
		}
	}
	return size
}

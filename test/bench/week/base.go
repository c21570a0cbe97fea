package main

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	"llmos/test/bench/week/cluster"
	"llmos/test/harness/releases"
	"llmos/test/harness/rig"
)

// baseMainTemplate is the main program that is built in the base commit's tree. The program
// simulates the JSON-encoded workload in its argument and prints the results as JSON. The two
// parameters are the names of the workload type and of its simulation method in that tree.
const baseMainTemplate = `package main

import (
	"encoding/json"
	"fmt"
	"os"

	"llmos/test/bench/week/cluster"
)

func run() error {
	var w cluster.%s
	if err := json.Unmarshal([]byte(os.Args[1]), &w); err != nil {
		return err
	}
	results, err := w.%s()
	if err != nil {
		return err
	}
	return json.NewEncoder(os.Stdout).Encode(results)
}

func main() {
	if err := run(); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}
`

// oldAPIRelease is the last release whose scheduler has the old identifier names. The simulator of
// that release also compiles in earlier commits, which have no simulator.
var oldAPIRelease = releases.FirstWithStateVersion(6).Commit

// baseSources returns the files to overlay on the tree of c, by path. A commit after oldAPIRelease
// uses its own simulator.
func baseSources(ctx context.Context, c rig.Commit) (map[string]string, error) {
	const mainFile = "test/bench/week/main.go"
	if _, err := c.Git(ctx, "merge-base", "--is-ancestor", c.ID, oldAPIRelease); err != nil {
		return map[string]string{mainFile: fmt.Sprintf(baseMainTemplate, "Workload", "Simulate")}, nil
	}
	sources := map[string]string{mainFile: fmt.Sprintf(baseMainTemplate, "Days", "Play")}
	paths, err := c.Git(ctx, "ls-tree", "--name-only", oldAPIRelease, "test/bench/nodes/", "test/bench/week/cluster/")
	if err != nil {
		return nil, err
	}
	for path := range strings.FieldsSeq(paths) {
		if sources[path], err = c.Git(ctx, "show", oldAPIRelease+":"+path); err != nil {
			return nil, err
		}
	}
	return sources, nil
}

// buildBaseSimulator builds the simulation against the scheduler of the named commit. It returns
// the commit's short hash and a function that runs that simulation.
func buildBaseSimulator(ctx context.Context, name string) (string, func(cluster.Workload) (*cluster.Results, error), error) {
	root, err := rig.Root()
	if err != nil {
		return "", nil, err
	}
	c, err := rig.FindCommit(ctx, root, name)
	if err != nil {
		return "", nil, err
	}
	sources, err := baseSources(ctx, c)
	if err != nil {
		return "", nil, err
	}
	dir, err := os.MkdirTemp("", "llmos-week-")
	if err != nil {
		return "", nil, err
	}
	defer os.RemoveAll(dir)
	overlay := map[string]string{}
	for path, text := range sources {
		overlay[path] = filepath.Join(dir, strings.ReplaceAll(path, "/", "_"))
		if err := os.WriteFile(overlay[path], []byte(text), 0o644); err != nil {
			return "", nil, err
		}
	}
	bin, err := c.BinDir(ctx, rig.BuildConfig{Name: "week", Overlay: overlay, Packages: []string{"./test/bench/week/main.go"}})
	if err != nil {
		return "", nil, err
	}
	return c.ID[:7], func(w cluster.Workload) (*cluster.Results, error) {
		return runBaseSimulator(ctx, filepath.Join(bin, "main"), w)
	}, nil
}

func runBaseSimulator(ctx context.Context, program string, d cluster.Workload) (*cluster.Results, error) {
	asked, err := json.Marshal(d)
	if err != nil {
		return nil, err
	}
	cmd := exec.CommandContext(ctx, program, string(asked))
	cmd.Stderr = os.Stderr
	out, err := cmd.Output()
	if err != nil {
		return nil, err
	}
	f := &cluster.Results{}
	return f, json.Unmarshal(out, f)
}

package laptop

import (
	"bytes"
	"encoding/gob"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"llmos/test/harness/dirgen"
)

// This file has the part of the round-trip test that runs in tasks.

// roundTripSubcommand is the first argument that makes the test binary call runRoundTripStep.
const roundTripSubcommand = "round-trip-step"

// installTaskProgram copies the test binary to a path that every user can execute.
func installTaskProgram(t *testing.T) (program string) {
	t.Helper()
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	program = filepath.Join(publicTempDir(t), "steps")
	if out, err := exec.Command("install", "-m", "755", self, program).CombinedOutput(); err != nil {
		t.Fatalf("install failed: %v: %s", err, out)
	}
	return program
}

// runRoundTripStep runs one step of a task. The arguments are NOTES SEED FIRST COUNT, and one of these steps:
//
//	generate VERSION DIR FINAL   bring DIR to the version; FINAL is the path at which DIR will be stored
//	list DIR NOTE                write the listing of DIR to the file NOTE in the directory NOTES
//	expect ROUTE DIR NOTE        write the listing that an output or a checkpoint of DIR must have
func runRoundTripStep(args []string) error {
	notes := args[0]
	var config dirgen.Config
	if _, err := fmt.Sscan(strings.Join(args[1:4], " "), &config.Seed, &config.First, &config.Count); err != nil {
		return err
	}
	workDir, err := filepath.EvalSymlinks("/proc/self/cwd")
	if err != nil {
		return err
	}
	step, args := args[4], args[5:]
	switch step {
	case "list":
		return writeNote(filepath.Join(notes, args[1]), dirgen.Rules{}, args[0])
	case "expect":
		rules := map[string]dirgen.Rules{"output": dirgen.PushRules(), "checkpoint": dirgen.CheckpointRules(workDir, "out")}
		return writeNote(filepath.Join(notes, args[2]), rules[args[0]], args[1])
	}
	version, err := strconv.Atoi(args[0])
	if err != nil {
		return err
	}
	config.FinalPath, err = filepath.Abs(args[2])
	if err != nil {
		return err
	}
	config.Outside = []string{filepath.Join(notes, "outside"), filepath.Join(workDir, "nearby")}
	if err := dirgen.CreateLinkTargets(config.Outside[1]); err != nil {
		return err
	}
	return generateVersion(args[1], config, version)
}

// generateVersion creates version 1 of the directories, or edits the previous version.
func generateVersion(dir string, config dirgen.Config, version int) error {
	if version == 1 {
		return dirgen.Create(dir, config)
	}
	return dirgen.Edit(dir, config, version-1)
}

// writeNote writes the expected listing of dir to a file. The encoding keeps names that are not UTF-8.
func writeNote(file string, rules dirgen.Rules, dir string) error {
	listing, err := rules.Expect(dir)
	if err != nil {
		return err
	}
	var encoded bytes.Buffer
	if err := gob.NewEncoder(&encoded).Encode(listing); err != nil {
		return err
	}
	return os.WriteFile(file, encoded.Bytes(), 0o644)
}

// readNote reads and deletes a file of writeNote, so that no check can use the listing of an earlier task.
func readNote(file string) (listing dirgen.Listing, err error) {
	encoded, err := os.ReadFile(file)
	if err != nil {
		return nil, err
	}
	if err := gob.NewDecoder(bytes.NewReader(encoded)).Decode(&listing); err != nil {
		return nil, err
	}
	return listing, os.Remove(file)
}

package main

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"
)

// mutantDir is the directory of the mutant files, relative to the repository root.
const mutantDir = "test/faults/mutants/testdata"

// mutant is one change to a source file, and the test that must detect the change.
type mutant struct {
	name, fault      string
	file             string // relative to the repository root
	oldText, newText string
	pkg, test        string
	seeds            string        // number of seeds that a simulation may try; empty for other tests
	hang             time.Duration // timeout of a test that detects the fault by hanging; otherwise 0
}

// loadMutants reads all mutants of the repository at root, sorted by name.
func loadMutants(root string) ([]mutant, error) {
	entries, err := os.ReadDir(filepath.Join(root, mutantDir))
	if err != nil {
		return nil, err
	}
	var all []mutant
	for _, e := range entries {
		text, err := os.ReadFile(filepath.Join(root, mutantDir, e.Name()))
		if err != nil {
			return nil, err
		}
		m, err := parseMutant(strings.TrimSuffix(e.Name(), ".txt"), string(text))
		if err != nil {
			return nil, fmt.Errorf("%s/%s: %w", mutantDir, e.Name(), err)
		}
		all = append(all, m)
	}
	return all, nil
}

func parseMutant(name, text string) (m mutant, err error) {
	header, change, _ := strings.Cut(text, "\n-- old --\n")
	oldText, newText, ok := strings.Cut(change, "\n-- new --\n")
	if !ok {
		return m, errors.New(`the file needs a line "-- old --" and then a line "-- new --"`)
	}
	m = mutant{name: name, oldText: oldText, newText: strings.TrimSuffix(newText, "\n")}
	fields := map[string]*string{"fault": &m.fault, "file": &m.file, "package": &m.pkg, "test": &m.test, "seeds": &m.seeds}
	for line := range strings.SplitSeq(header, "\n") {
		switch key, value, _ := strings.Cut(line, ": "); {
		case fields[key] != nil:
			*fields[key] = value
		case key == "hang":
			if m.hang, err = time.ParseDuration(value); err != nil {
				return m, err
			}
		default:
			return m, fmt.Errorf("the header %q is unknown", line)
		}
	}
	if m.fault == "" || m.file == "" || m.pkg == "" || m.test == "" {
		return m, errors.New("the headers fault, file, package and test are required")
	}
	return m, nil
}

// mutatedSource returns the content of the mutant's source file after the change.
func (m mutant) mutatedSource(root string) (string, error) {
	source, err := os.ReadFile(filepath.Join(root, m.file))
	if err != nil {
		return "", err
	}
	if n := strings.Count(string(source), m.oldText); n != 1 {
		return "", fmt.Errorf("the old text occurs %d times in %s and must occur once; update %s/%s.txt", n, m.file, mutantDir, m.name)
	}
	return strings.Replace(string(source), m.oldText, m.newText, 1), nil
}

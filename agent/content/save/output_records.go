package save

import (
	"encoding/json"
	"errors"
	"io/fs"
	"os"

	"llmos/proto/util/atomicfile"
)

// This file keeps the state of a task's outputs in the task's directory, for the next agent process.

func writeRecord(name string, record any) error {
	data, err := json.Marshal(record)
	if err != nil {
		return err
	}
	return atomicfile.Write(name, data, 0o600)
}

// readRecord reports whether it has filled record. A missing file is no error.
func readRecord(name string, record any) (found bool, err error) {
	data, err := os.ReadFile(name)
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	if err == nil {
		err = json.Unmarshal(data, record)
	}
	return err == nil, err
}

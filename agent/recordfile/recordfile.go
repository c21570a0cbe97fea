// Package recordfile keeps a value in a file, for example for the next agent process. A write replaces the file
// atomically, and only the writer's user can read the file.
package recordfile

import (
	"bytes"
	"encoding/gob"
	"encoding/json"
	"errors"
	"io/fs"
	"os"

	"llmos/proto/util/atomicfile"
)

// ReadJSON decodes a JSON file into value.
func ReadJSON(name string, value any) error {
	data, err := os.ReadFile(name)
	if err != nil {
		return err
	}
	return json.Unmarshal(data, value)
}

// ReadOptionalJSON is like ReadJSON, and reports whether it has filled value. A missing file is no error.
func ReadOptionalJSON(name string, value any) (found bool, err error) {
	if err = ReadJSON(name, value); errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	return err == nil, err
}

// WriteJSON writes and syncs a JSON file.
func WriteJSON(name string, value any) error {
	data, err := json.Marshal(value)
	if err != nil {
		return err
	}
	return atomicfile.Write(name, data, 0o600)
}

// ReadGob decodes a file that WriteGob has written into value.
func ReadGob(name string, value any) error {
	f, err := os.Open(name)
	if err != nil {
		return err
	}
	defer f.Close()
	return gob.NewDecoder(f).Decode(value)
}

// WriteGob writes a file without syncing it. Unlike JSON, the encoding keeps paths that are not UTF-8.
func WriteGob(name string, value any) error {
	var encoded bytes.Buffer
	if err := gob.NewEncoder(&encoded).Encode(value); err != nil {
		return err
	}
	return atomicfile.WriteUnsynced(name, encoded.Bytes(), 0o600)
}

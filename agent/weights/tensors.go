// Package weights checks model weights in Hugging Face's layout, and makes a running engine load them.
package weights

import (
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"slices"
	"strings"
)

const (
	indexFile      = "model.safetensors.index.json"
	singleFile     = "model.safetensors"
	maxHeaderBytes = 100 << 20 // the limit of the safetensors format
)

// InvalidError describes weights that an engine must not load, or has failed to load.
type InvalidError struct{ Reason string }

func (e *InvalidError) Error() string { return e.Reason }

func invalidf(format string, args ...any) error { return &InvalidError{fmt.Sprintf(format, args...)} }

// Shapes maps the names of a model's tensors to their shapes.
type Shapes map[string][]int64

// ReadShapes returns the tensors of the model in dir. The result is empty if the model has another format.
// The error is an *InvalidError if a file is missing or malformed.
func ReadShapes(dir fs.FS) (Shapes, error) {
	files, listed, err := listFiles(dir)
	if err != nil {
		return nil, err
	}
	shapes := Shapes{}
	for _, name := range files {
		if err := readHeader(dir, name, shapes); err != nil {
			return nil, err
		}
	}
	for _, name := range slices.Sorted(maps.Keys(listed)) {
		if _, found := shapes[name]; !found {
			return nil, invalidf("the tensor %s is in %s, but not in %s", name, indexFile, listed[name])
		}
	}
	return shapes, nil
}

// listFiles returns the files that engines load, and the file of each tensor if the model has an index.
func listFiles(dir fs.FS) (files []string, listed map[string]string, err error) {
	var index struct {
		WeightMap map[string]string `json:"weight_map"`
	}
	switch err := readJSON(dir, indexFile, &index); {
	case err == nil:
		return slices.Compact(slices.Sorted(maps.Values(index.WeightMap))), index.WeightMap, nil
	case !errors.Is(err, fs.ErrNotExist):
		return nil, nil, err
	}
	if files, err = fs.Glob(dir, "*.safetensors"); slices.Contains(files, singleFile) {
		files = []string{singleFile}
	}
	return files, nil, err
}

func readJSON(dir fs.FS, name string, into any) error {
	f, err := dir.Open(name)
	if err != nil {
		return err
	}
	defer f.Close()
	if err := json.NewDecoder(io.LimitReader(f, maxHeaderBytes)).Decode(into); err != nil {
		return invalidf("%s is not valid: %v", name, err)
	}
	return nil
}

// readHeader adds the tensors of one safetensors file to shapes.
func readHeader(dir fs.FS, name string, shapes Shapes) error {
	f, err := dir.Open(name)
	if errors.Is(err, fs.ErrNotExist) || !fs.ValidPath(name) {
		return invalidf("the file %s is missing", name)
	} else if err != nil {
		return err
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		return err
	}
	var length uint64
	var header map[string]json.RawMessage
	if binary.Read(f, binary.LittleEndian, &length) != nil || length > maxHeaderBytes || json.NewDecoder(io.LimitReader(f, int64(length))).Decode(&header) != nil {
		return invalidf("%s is not a safetensors file", name)
	}
	delete(header, "__metadata__")
	for tensor, raw := range header {
		var t struct {
			Shape   []int64  `json:"shape"`
			Offsets [2]int64 `json:"data_offsets"`
		}
		if json.Unmarshal(raw, &t) != nil {
			return invalidf("%s is not a safetensors file", name)
		}
		if t.Offsets[1] > info.Size()-8-int64(length) {
			return invalidf("the file %s is truncated", name)
		}
		shapes[tensor] = t.Shape
	}
	return nil
}

// derivedSuffixes selects the buffers that older checkpoints contain, and that libraries compute instead.
var derivedSuffixes = []string{".inv_freq", ".attn.bias", ".attn.masked_bias"}

// Check returns an *InvalidError unless the model in dir has every tensor of base, with the same shape.
func Check(dir fs.FS, base Shapes) error {
	shapes, err := ReadShapes(dir)
	if err != nil {
		return err
	}
	var config struct {
		IsTied *bool `json:"tie_word_embeddings"`
	}
	if err := readJSON(dir, "config.json", &config); err != nil && !errors.Is(err, fs.ErrNotExist) && len(base) > 0 {
		return err
	}
	var missing []string
	for _, name := range slices.Sorted(maps.Keys(base)) {
		shape, found := shapes[name]
		for _, prefix := range []string{"model.", "transformer."} { // some base models are saved without their head
			if !found {
				shape, found = shapes[prefix+name]
			}
		}
		switch {
		case found && !slices.Equal(shape, base[name]):
			return invalidf("the shape of the tensor %s has changed from %v to %v", name, base[name], shape)
		case found, slices.ContainsFunc(derivedSuffixes, func(suffix string) bool { return strings.HasSuffix(name, suffix) }):
		case !strings.HasSuffix(name, "lm_head.weight") || config.IsTied != nil && !*config.IsTied:
			missing = append(missing, name)
		}
	}
	if len(missing) > 0 {
		return invalidf("%d of %d tensors are missing, such as %s", len(missing), len(base), missing[0])
	}
	return nil
}

// Package weights checks model weights in Hugging Face's layout, and makes a running engine load them.
package weights

import (
	"bytes"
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

// These limits bound the agent's memory for one model. A quantized model with 60 layers of 384
// experts has about 280,000 tensors, and each tensor needs about 130 bytes in a header.
const (
	maxTotalHeaderBytes = 128 << 20
	maxTensors          = 1_000_000
	maxNameBytes        = 1024
	maxDimensions       = 16
)

var (
	errTooManyTensors    = invalidf("the model has more than %d tensors; save only the model's weights, without the optimizer state", maxTensors)
	errNameTooLong       = invalidf("the name of a tensor or file is longer than %d bytes; save the model with shorter names", maxNameBytes)
	errTooManyDimensions = invalidf("a tensor has more than %d dimensions; save the tensor with fewer dimensions", maxDimensions)
)

// InvalidError describes weights that an engine must not load, or has failed to load.
type InvalidError struct{ Reason string }

func (e *InvalidError) Error() string { return e.Reason }

func invalidf(format string, args ...any) error { return &InvalidError{fmt.Sprintf(format, args...)} }

// Shapes maps the names of a model's tensors to their shapes.
type Shapes map[string][]int64

// ReadShapes returns the tensors of the model in dir. The result is empty if the model has another format.
// The error is an *InvalidError if a file is missing or malformed, or the model exceeds a limit.
func ReadShapes(dir fs.FS) (Shapes, error) {
	files, listed, err := listFiles(dir)
	if err != nil {
		return nil, err
	}
	r := &headerReader{shapes: Shapes{}}
	for _, name := range files {
		if err := r.read(dir, name); err != nil {
			return nil, err
		}
	}
	for _, name := range slices.Sorted(maps.Keys(listed)) {
		if _, found := r.shapes[name]; !found {
			return nil, invalidf("the tensor %s is in %s, but not in %s", name, indexFile, listed[name])
		}
	}
	return r.shapes, nil
}

// listFiles returns the files that engines load, and the file of each tensor if the model has an index.
func listFiles(dir fs.FS) (files []string, listed map[string]string, err error) {
	var index struct {
		WeightMap weightMap `json:"weight_map"`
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
	limited := &io.LimitedReader{R: f, N: maxHeaderBytes}
	switch err := json.NewDecoder(limited).Decode(into); {
	case errors.Is(err, io.ErrUnexpectedEOF) && limited.N == 0:
		return invalidf("%s is larger than %d MiB; remove the entries that the model does not need", name, maxHeaderBytes>>20)
	case err != nil:
		return invalidf("%s is not valid: %v", name, err)
	}
	return nil
}

// forEachMember calls decode for each key of a JSON object, and decode must read the key's value.
// A caller can thus enforce a limit before the whole object is in memory. null is an empty object.
func forEachMember(d *json.Decoder, decode func(key string) error) error {
	token, err := d.Token()
	if err != nil || token == nil {
		return err
	}
	if token != json.Delim('{') {
		return errors.New("expected a JSON object")
	}
	for d.More() {
		token, err := d.Token()
		if err != nil {
			return err
		}
		key, _ := token.(string)
		if len(key) > maxNameBytes {
			return errNameTooLong
		}
		if err := decode(key); err != nil {
			return err
		}
	}
	_, err = d.Token()
	return err
}

// weightMap maps the tensors in an index to their files.
type weightMap map[string]string

func (m *weightMap) UnmarshalJSON(data []byte) error {
	*m = weightMap{}
	d := json.NewDecoder(bytes.NewReader(data))
	return forEachMember(d, func(tensor string) error {
		var file string
		switch err := d.Decode(&file); {
		case err != nil:
			return err
		case len(file) > maxNameBytes:
			return errNameTooLong
		case len(*m) == maxTensors:
			return errTooManyTensors
		}
		(*m)[tensor] = file
		return nil
	})
}

// boundedShape is a shape with at most maxDimensions dimensions.
type boundedShape []int64

func (s *boundedShape) UnmarshalJSON(data []byte) error {
	if bytes.Count(data, []byte(",")) >= maxDimensions {
		return errTooManyDimensions
	}
	return json.Unmarshal(data, (*[]int64)(s))
}

// ignoredValue accepts any JSON value, and does not store it.
type ignoredValue struct{}

func (*ignoredValue) UnmarshalJSON([]byte) error { return nil }

// headerReader collects the tensors of a model's safetensors files.
type headerReader struct {
	shapes      Shapes
	headerBytes uint64
}

// read adds the tensors of one file.
func (r *headerReader) read(dir fs.FS, name string) error {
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
	errFormat := invalidf("%s is not a safetensors file", name)
	if binary.Read(f, binary.LittleEndian, &length) != nil || length > maxHeaderBytes {
		return errFormat
	}
	r.headerBytes += length
	if r.headerBytes > maxTotalHeaderBytes {
		return invalidf("the safetensors headers total more than %d MiB at the file %s; save only the model's weights, without large metadata", maxTotalHeaderBytes>>20, name)
	}
	d := json.NewDecoder(io.LimitReader(f, int64(length)))
	err = forEachMember(d, func(tensor string) error {
		if tensor == "__metadata__" {
			return d.Decode(&ignoredValue{})
		}
		var t struct {
			Shape   boundedShape `json:"shape"`
			Offsets [2]int64     `json:"data_offsets"`
		}
		if err := d.Decode(&t); err != nil {
			return err
		}
		if t.Offsets[1] > info.Size()-8-int64(length) {
			return invalidf("the file %s is truncated", name)
		}
		r.shapes[tensor] = t.Shape
		if len(r.shapes) > maxTensors {
			return errTooManyTensors
		}
		return nil
	})
	if _, hasReason := errors.AsType[*InvalidError](err); err != nil && !hasReason {
		return errFormat
	}
	return err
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

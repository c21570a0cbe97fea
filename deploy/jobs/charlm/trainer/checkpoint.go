package trainer

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
)

// This file stores checkpoints in a directory, so that a run can resume after a crash at any point.
// Only rank 0 uses the store.
//
// Each checkpoint is written atomically and includes a digest. If a checkpoint is corrupt, the
// previous checkpoint is used. The directory records the highest epoch (attempt number) that has
// opened it, which fences off a surviving process of an older attempt.

const (
	checkpointsToKeep        = 3
	checkpointMagic          = "llmos-charlm-checkpoint-1\n"
	maxCheckpointHeaderBytes = 64 << 10
	maxCheckpointBytes       = 1 << 30
	epochFile                = "epoch"
	checkpointSuffix         = ".ckpt"
	stepsDigits              = 9
)

// errStaleEpoch means that a newer attempt has claimed the checkpoint directory.
var errStaleEpoch = errors.New("a newer attempt has taken over the checkpoints")

// Checkpoint is the state needed to resume training.
type Checkpoint struct {
	Step   int     `json:"step"`  // completed steps
	Shape  string  `json:"shape"` // model shape; must match to resume
	Epoch  uint64  `json:"epoch"` // attempt that saved the checkpoint
	Loss   float64 `json:"loss"`
	Params []float32
	M, V   []float32 // Adam state
}

// checkpointHeader is the JSON header of a checkpoint file.
type checkpointHeader struct {
	Step   int     `json:"step"`
	Shape  string  `json:"shape"`
	Epoch  uint64  `json:"epoch"`
	Loss   float64 `json:"loss"`
	Params int     `json:"params"`
}

// checkpointStore is a checkpoint directory claimed by one attempt.
type checkpointStore struct {
	dir   string
	epoch uint64
}

// openCheckpointStore creates dir if needed and claims it for epoch. It returns errStaleEpoch if a
// higher epoch has claimed dir.
func openCheckpointStore(dir string, epoch uint64) (*checkpointStore, error) {
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return nil, fmt.Errorf("cannot create the checkpoint directory: %w", err)
	}
	s := &checkpointStore{dir: dir, epoch: epoch}
	if err := s.checkEpoch(); err != nil {
		return nil, err
	}
	if err := writeFile(filepath.Join(dir, epochFile), []byte(strconv.FormatUint(epoch, 10)+"\n")); err != nil {
		return nil, fmt.Errorf("cannot record this attempt as the owner of the checkpoints: %w", err)
	}
	return s, nil
}

// checkEpoch returns errStaleEpoch if a newer attempt has claimed the directory.
func (s *checkpointStore) checkEpoch() error {
	text, err := os.ReadFile(filepath.Join(s.dir, epochFile))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("cannot read which attempt owns the checkpoints: %w", err)
	}
	epoch, err := strconv.ParseUint(strings.TrimSpace(string(text)), 10, 64)
	if err == nil && epoch > s.epoch {
		return fmt.Errorf("%w in %s: the checkpoints belong to attempt %d, but this is attempt %d", errStaleEpoch, s.dir, epoch, s.epoch)
	}
	return nil
}

// Save writes a checkpoint and removes all but the newest checkpointsToKeep. If Save returns nil,
// the checkpoint is durable.
func (s *checkpointStore) Save(st Checkpoint) error {
	if err := s.checkEpoch(); err != nil {
		return err
	}
	st.Epoch = s.epoch
	data, err := encodeCheckpoint(st)
	if err != nil {
		return fmt.Errorf("cannot save the checkpoint for step %d: %w", st.Step, err)
	}
	if err := writeFile(filepath.Join(s.dir, s.fileNameForStep(st.Step)), data); err != nil {
		return fmt.Errorf("cannot save the checkpoint for step %d: %w", st.Step, err)
	}
	names, err := s.listNewestFirst()
	if err != nil {
		return nil // the checkpoint is saved, and cleanup is best effort
	}
	for _, name := range names[min(checkpointsToKeep, len(names)):] {
		os.Remove(filepath.Join(s.dir, name))
	}
	return nil
}

// WriteResult writes a result file to the directory, unless a newer attempt has claimed the
// directory.
func (s *checkpointStore) WriteResult(name string, data []byte) error {
	if err := s.checkEpoch(); err != nil {
		return err
	}
	return writeFile(filepath.Join(s.dir, name), data)
}

// fileNameForStep returns the name of a checkpoint file. The name includes the epoch, so that two
// attempts never write the same file.
func (s *checkpointStore) fileNameForStep(step int) string {
	return fmt.Sprintf("step-%0*d.e%d%s", stepsDigits, step, s.epoch, checkpointSuffix)
}

// parseCheckpointName is the inverse of fileNameForStep.
func parseCheckpointName(name string) (step int, epoch uint64, ok bool) {
	text, begins := strings.CutPrefix(name, "step-")
	text, ends := strings.CutSuffix(text, checkpointSuffix)
	first, second, cut := strings.Cut(text, ".e")
	if !begins || !ends || !cut {
		return 0, 0, false
	}
	step, stepErr := strconv.Atoi(first)
	epoch, epochErr := strconv.ParseUint(second, 10, 64)
	return step, epoch, stepErr == nil && epochErr == nil
}

// listNewestFirst returns the checkpoint file names, sorted by descending epoch and then descending
// step. Epoch takes priority because an old process that paused after checkEpoch can still write a
// file with any step. Such a file must not override a checkpoint of a newer epoch.
func (s *checkpointStore) listNewestFirst() ([]string, error) {
	entries, err := os.ReadDir(s.dir)
	if err != nil {
		return nil, fmt.Errorf("cannot list the checkpoints: %w", err)
	}
	var names []string
	for _, e := range entries {
		if _, _, ok := parseCheckpointName(e.Name()); ok {
			names = append(names, e.Name())
		}
	}
	slices.SortFunc(names, func(a, b string) int {
		stepA, epochA, _ := parseCheckpointName(a)
		stepB, epochB, _ := parseCheckpointName(b)
		return cmp.Or(cmp.Compare(epochB, epochA), cmp.Compare(stepB, stepA))
	})
	return names, nil
}

// LoadLatest returns the newest valid checkpoint. found is false if there is none. notes explains
// each skipped file. A valid checkpoint of a different shape is an error.
func (s *checkpointStore) LoadLatest(shape string) (st Checkpoint, found bool, notes []string, err error) {
	names, err := s.listNewestFirst()
	if err != nil {
		return Checkpoint{}, false, nil, err
	}
	for _, name := range names {
		st, err := s.loadFile(name)
		if err != nil {
			notes = append(notes, fmt.Sprintf("skipped checkpoint %s: %v", name, err))
			continue
		}
		if st.Shape != shape {
			return Checkpoint{}, false, notes, fmt.Errorf("checkpoint %s has model shape %s, but this run has shape %s; use another -checkpoint directory or the same model sizes", name, st.Shape, shape)
		}
		return st, true, notes, nil
	}
	return Checkpoint{}, false, notes, nil
}

func (s *checkpointStore) loadFile(name string) (Checkpoint, error) {
	path := filepath.Join(s.dir, name)
	info, err := os.Stat(path)
	if err != nil {
		return Checkpoint{}, err
	}
	if info.Size() > maxCheckpointBytes {
		return Checkpoint{}, fmt.Errorf("the checkpoint file is %d bytes long; the limit is %d", info.Size(), maxCheckpointBytes)
	}
	data, err := os.ReadFile(path)
	if err != nil {
		return Checkpoint{}, err
	}
	return decodeCheckpoint(data)
}

// encodeCheckpoint serializes a checkpoint. The layout is: magic, header length, JSON header, the
// vectors Params, M and V, and a SHA-256 of the preceding bytes.
func encodeCheckpoint(st Checkpoint) ([]byte, error) {
	if len(st.M) != len(st.Params) || len(st.V) != len(st.Params) {
		return nil, fmt.Errorf("the checkpoint has %d parameters, but the optimizer has %d first moments and %d second moments", len(st.Params), len(st.M), len(st.V))
	}
	head, err := json.Marshal(checkpointHeader{Step: st.Step, Shape: st.Shape, Epoch: st.Epoch, Loss: st.Loss, Params: len(st.Params)})
	if err != nil {
		return nil, err
	}
	var b bytes.Buffer
	b.Grow(len(checkpointMagic) + 4 + len(head) + 12*len(st.Params) + sha256.Size)
	b.WriteString(checkpointMagic)
	b.Write(binary.BigEndian.AppendUint32(nil, uint32(len(head))))
	b.Write(head)
	for _, v := range [][]float32{st.Params, st.M, st.V} {
		for _, x := range v {
			var raw [4]byte
			binary.LittleEndian.PutUint32(raw[:], math.Float32bits(x))
			b.Write(raw[:])
		}
	}
	sum := sha256.Sum256(b.Bytes())
	b.Write(sum[:])
	return b.Bytes(), nil
}

func decodeCheckpoint(data []byte) (Checkpoint, error) {
	if len(data) < len(checkpointMagic)+4+sha256.Size || string(data[:len(checkpointMagic)]) != checkpointMagic {
		return Checkpoint{}, errors.New("the file is truncated or is not a checkpoint")
	}
	body, sum := data[:len(data)-sha256.Size], data[len(data)-sha256.Size:]
	if want := sha256.Sum256(body); !bytes.Equal(sum, want[:]) {
		return Checkpoint{}, errors.New("the checkpoint is corrupt: checksum mismatch")
	}
	rest := body[len(checkpointMagic):]
	n := int(binary.BigEndian.Uint32(rest))
	rest = rest[4:]
	if n > maxCheckpointHeaderBytes || n > len(rest) {
		return Checkpoint{}, fmt.Errorf("invalid checkpoint header length of %d bytes", n)
	}
	var m checkpointHeader
	if err := json.Unmarshal(rest[:n], &m); err != nil {
		return Checkpoint{}, fmt.Errorf("invalid checkpoint header: %w", err)
	}
	rest = rest[n:]
	if m.Params < 0 || m.Params > maxCheckpointBytes || len(rest) != 12*m.Params || m.Step < 0 {
		return Checkpoint{}, fmt.Errorf("the checkpoint has %d bytes of data, which does not match its %d parameters", len(rest), m.Params)
	}
	vector := func() []float32 {
		v := make([]float32, m.Params)
		for i := range v {
			v[i] = math.Float32frombits(binary.LittleEndian.Uint32(rest[4*i:]))
		}
		rest = rest[4*m.Params:]
		return v
	}
	return Checkpoint{Step: m.Step, Shape: m.Shape, Epoch: m.Epoch, Loss: m.Loss, Params: vector(), M: vector(), V: vector()}, nil
}

// writeFile replaces a file atomically and durably.
func writeFile(path string, data []byte) error {
	f, err := os.CreateTemp(filepath.Dir(path), ".new-*")
	if err != nil {
		return err
	}
	defer os.Remove(f.Name()) // fails harmlessly after the rename
	_, err = f.Write(data)
	err = errors.Join(err, f.Chmod(0o644), f.Sync(), f.Close())
	if err != nil {
		return err
	}
	if err := os.Rename(f.Name(), path); err != nil {
		return err
	}
	dir, err := os.Open(filepath.Dir(path))
	if err != nil {
		return err
	}
	return errors.Join(dir.Sync(), dir.Close())
}

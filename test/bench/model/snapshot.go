package main

import (
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"os"
	"path/filepath"
)

const shardBytes = 1 << 30 // size of one weights file

// writeSnapshot creates a model snapshot in the Hugging Face cache layout, in which files are
// symlinks to blobs named by hash. The weights are BF16 values with a distribution like that of
// trained weights.
func writeSnapshot(repo string, size int64) (snapshot string, err error) {
	blobs, snapshot := filepath.Join(repo, "blobs"), filepath.Join(repo, "snapshots", "0123abcd")
	if err := errors.Join(os.MkdirAll(blobs, 0o755), os.MkdirAll(snapshot, 0o755)); err != nil {
		return "", err
	}
	random := rand.NewChaCha8([32]byte{1})
	for i := 0; size > 0; i++ {
		n := min(size, shardBytes)
		size -= n
		blob := filepath.Join(blobs, fmt.Sprintf("%064x", i))
		if err := writeWeights(blob, n, random); err != nil {
			return "", err
		}
		if err := os.Symlink("../../blobs/"+filepath.Base(blob), filepath.Join(snapshot, fmt.Sprintf("model-%05d.safetensors", i+1))); err != nil {
			return "", err
		}
	}
	return snapshot, nil
}

// writeWeights writes a safetensors file that contains one tensor.
func writeWeights(path string, size int64, random *rand.ChaCha8) error {
	numbers := size &^ 1
	head, err := json.Marshal(map[string]any{"w": map[string]any{"dtype": "BF16", "shape": []int64{numbers / 2}, "data_offsets": []int64{0, numbers}}})
	if err != nil {
		return err
	}
	f, err := os.Create(path)
	if err != nil {
		return err
	}
	defer f.Close()
	_, err = f.Write(append(binary.LittleEndian.AppendUint64(nil, uint64(len(head))), head...))
	buf := make([]byte, 1<<20)
	normal := rand.New(random)
	table := make([]uint16, 1<<16) // precomputed, because sampling every value would take longer than the benchmark
	for i := range table {
		table[i] = uint16(math.Float32bits(float32(normal.NormFloat64())*0.02) >> 16)
	}
	for ; numbers > 0 && err == nil; numbers -= int64(len(buf)) {
		buf = buf[:min(int64(len(buf)), numbers)]
		_, _ = random.Read(buf)
		for i := 0; i < len(buf); i += 2 {
			binary.LittleEndian.PutUint16(buf[i:], table[binary.LittleEndian.Uint16(buf[i:])])
		}
		_, err = f.Write(buf)
	}
	return errors.Join(err, f.Sync())
}

package exec

import (
	"bytes"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"llmos/agent/exec/tasklog"
)

// BenchmarkLog writes 64 MiB of training output to a task log on disk, once without secrets and
// once with ten secrets to redact.
func BenchmarkLog(b *testing.B) {
	var text bytes.Buffer
	for i := 0; text.Len() < 64<<20; i++ {
		fmt.Fprintf(&text, "2026-03-01 12:00:%02d INFO [rank %d] step=%d loss=%.4f lr=3.0e-04 tokens/s=%d https://example.com/models/%x\n", i%60, i%8, i, 4/float64(i+1), 41000+i%977, i*7919)
	}
	var values []Secret
	for i, v := range []string{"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", "0123456789abcdef0123456789abcdef01234567", "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY", "ghp_16C7e42F292c6912E7710c838347Ae178B4a"} {
		values = append(values, Secret{Name: fmt.Sprintf("S%d", i), Value: []byte(v), Redact: true})
	}
	for i, v := range []string{"correct-horse-battery", "sk-proj-Zx81kQ0vLm2Tn7Yb", "AKIAIOSFODNN7EXAMPLE", "Tr0ub4dor&3xy",
		"https://hooks.example.com/T024/B31/x9Kq", "postgres://train:s3cr3t@db/runs"} {
		values = append(values, Secret{Name: fmt.Sprintf("T%d", i), Value: []byte(v), Redact: true})
	}
	given, err := WriteSecrets(b.TempDir(), "n-1", "a-1.e1.r0", values)
	if err != nil {
		b.Fatal(err)
	}
	opened, err := given.load()
	if err != nil {
		b.Fatal(err)
	}
	for name, hide := range map[string]func(io.Reader) io.Reader{"plain": func(r io.Reader) io.Reader { return r }, "hiding": opened.redactReader} {
		b.Run(name, func(b *testing.B) {
			b.SetBytes(int64(text.Len()))
			start := processCPUTime()
			defer func() { b.ReportMetric(float64((processCPUTime()-start).Microseconds())/float64(b.N), "cpu_us/op") }()
			for b.Loop() {
				w, err := tasklog.NewWriter(filepath.Join(b.TempDir(), tasklog.DirName), 0, time.Now)
				if err != nil {
					b.Fatal(err)
				}
				from, to, err := os.Pipe()
				if err != nil {
					b.Fatal(err)
				}
				go func() {
					for rest := text.Bytes(); len(rest) > 0; rest = rest[min(len(rest), 8<<10):] { // C and Python write in 8 KiB blocks.
						_, _ = to.Write(rest[:min(len(rest), 8<<10)])
					}
					to.Close()
				}()
				w.CopyFrom(hide(from), false, (&progressScanner{onProgress: func(Progress) {}, onCheckpoint: func(CheckpointNotice) {}}).scan)
				w.Finish(testTimeout, func() {})
				from.Close()
			}
		})
	}
}

// processCPUTime returns the CPU time that this process has used. CPU time is more reliable than
// wall time on a busy host.
func processCPUTime() time.Duration {
	var u unix.Rusage
	_ = unix.Getrusage(unix.RUSAGE_SELF, &u)
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}

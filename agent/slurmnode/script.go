package slurmnode

import (
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"syscall"

	"github.com/klauspost/compress/zstd"
	"google.golang.org/protobuf/proto"

	pb "llmos/proto/llmos/v1"
	"llmos/proto/slurm"
)

// MaxPayloadBytes limits a payload before compression.
const MaxPayloadBytes = 16 << 20

// EncodePayload returns the value for SubmitJobRequest.payload.
func EncodePayload(p *pb.SlurmPayload) ([]byte, error) {
	raw, err := proto.Marshal(p)
	if err != nil {
		return nil, err
	}
	if len(raw) > MaxPayloadBytes {
		return nil, fmt.Errorf("the script and the environment are %d bytes long; the limit is %d", len(raw), MaxPayloadBytes)
	}
	encoder, err := zstd.NewWriter(nil, zstd.WithEncoderConcurrency(1), zstd.WithEncoderLevel(zstd.SpeedFastest), zstd.WithLowerEncoderMem(true))
	if err != nil {
		return nil, err
	}
	return encoder.EncodeAll(raw, nil), nil
}

func readPayload() (*pb.SlurmPayload, error) {
	data, err := readDeliveredFile(slurm.PayloadFile)
	if err != nil {
		return nil, err
	}
	decoder, err := zstd.NewReader(nil, zstd.WithDecoderConcurrency(1), zstd.WithDecoderMaxMemory(MaxPayloadBytes))
	if err != nil {
		return nil, err
	}
	defer decoder.Close()
	if data, err = decoder.DecodeAll(data, nil); err != nil {
		return nil, err
	}
	p := &pb.SlurmPayload{}
	return p, proto.Unmarshal(data, p)
}

// script is the batch script of a job.
type script struct {
	argv     []string
	dir      string
	env      slurm.Env
	defaults slurm.Env // the variables in env that this node added
	umask    int
	options  slurm.Values
	isArray  bool

	pipes   []*outputPipe
	copiers sync.WaitGroup
	stderr  io.Writer

	mu   sync.Mutex
	task *localTask // nil before the start
}

// newScript writes the script to a file and builds its environment.
func newScript(h *head) (*script, error) {
	payload, err := readPayload()
	if err != nil {
		return nil, fmt.Errorf("cannot read the job's script: %w", err)
	}
	path := filepath.Join(h.node.env.tempDir, "slurm_script")
	if err := os.WriteFile(path, payload.Script, 0o700); err != nil {
		return nil, err
	}
	// The interpreter is named explicitly, because the temporary directory may not allow execution.
	s := &script{argv: slices.Concat(slurm.Interpreter(string(payload.Script)), []string{path}, toStrings(payload.Args)), dir: h.job.Spec.Options["chdir"],
		umask: int(payload.Umask), options: h.job.Spec.Options, isArray: h.job.ArrayNumber != 0}
	first, submitted := h.job.Nodes[0], slurm.ParseEnv(toStrings(payload.Env))
	submitted = h.node.env.importEnv(submitted)
	share := slurm.StepNode{CPUs: int(first.Cpus), GPUs: firstNumbers(int(first.Gpus)), Tasks: []int{0}}
	s.env = h.node.env.build(share.GPUs, h.siteEnv, submitted, slurm.AllocationEnv(h.job, h.hosts), slurm.TaskEnv(h.hosts[0], 0, share, 0), slurm.Env{"ENVIRONMENT": "BATCH", EnvJob: h.rank0()})
	if first.Gpus > 0 {
		s.env["SLURM_JOB_GPUS"] = joinNumbers(share.GPUs)
	}
	s.defaults = h.node.env.defaults.Without(func(name string) bool { _, isSet := submitted[name]; return isSet })
	return s, nil
}

func toStrings(items [][]byte) []string {
	texts := make([]string, len(items))
	for i, item := range items {
		texts[i] = string(item)
	}
	return texts
}

func (s *script) start() (err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	var streams [3]*os.File
	withUmask(s.umask, func() { streams, err = s.openStreams() })
	defer closeAll(streams[:])
	if err != nil {
		return err
	}
	if s.task, err = startLocalTask(taskSpec{Command: s.argv, Dir: s.dir, Env: s.env, Umask: s.umask}, streams); err != nil {
		err = fmt.Errorf("cannot start the script's interpreter: %w", err)
		s.printError("slurmstepd: error: " + err.Error() + "\n")
	}
	return err
}

// openStreams opens the script's standard streams. The caller must close them, even after an error.
func (s *script) openStreams() (streams [3]*os.File, err error) {
	path := func(pattern string) string { return resolvePath(s.dir, slurm.FileName(pattern, s.env)) }
	input := os.DevNull
	if pattern := s.options["input"]; pattern != "" && pattern != "none" {
		input = path(pattern)
	}
	if streams[0], err = os.Open(input); err != nil {
		return streams, fmt.Errorf("cannot open the job's input: %w", err)
	}
	outPattern, errPattern := slurm.OutputPatterns(s.options, s.isArray)
	if streams[1], err = s.pipeTo(path(outPattern), os.Stdout); err != nil {
		return streams, err
	}
	streams[2] = streams[1] // one pipe keeps the order of the two streams
	if path(errPattern) != path(outPattern) {
		streams[2], err = s.pipeTo(path(errPattern), os.Stderr)
	}
	return streams, err
}

// pipeTo returns a pipe whose content goes to a file and to the task's log. The last file becomes the
// destination of printError.
func (s *script) pipeTo(path string, log io.Writer) (*os.File, error) {
	file, err := createOutput(path, slurm.Appends(s.options))
	if err != nil {
		return nil, fmt.Errorf("cannot open the job's output file: %w", err)
	}
	r, w, err := os.Pipe()
	if err != nil {
		return nil, err
	}
	pipe, both := &outputPipe{file: r}, &teeWriter{file: file, log: log}
	s.pipes, s.stderr = append(s.pipes, pipe), both
	s.copiers.Go(func() { _, _ = io.Copy(both, pipe) })
	return w, nil
}

// teeWriter writes to an output file and to the task's log. A full disk does not stop the log.
type teeWriter struct {
	file     *os.File
	log      io.Writer
	reported sync.Once
}

func (t *teeWriter) Write(b []byte) (int, error) {
	if _, err := t.file.Write(b); err != nil {
		t.reported.Do(func() { fmt.Fprintf(os.Stderr, "llmos: the job's output file is incomplete: %v\n", err) })
	}
	_, _ = t.log.Write(b)
	return len(b), nil
}

func (s *script) printError(line string) { _, _ = io.WriteString(s.stderr, line) }

// started returns the script's task, or nil before the start.
func (s *script) started() *localTask {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.task
}

// signal signals the script's own process, or with children its process group.
func (s *script) signal(sig syscall.Signal, children bool) {
	switch t := s.started(); {
	case t == nil:
	case children:
		t.signalGroup(sig)
	default:
		t.signal(sig)
	}
}

// cleanUp kills the processes that the script has left behind, and writes the remaining output.
func (s *script) cleanUp() {
	s.started().cleanUp()
	for _, p := range s.pipes {
		p.drain()
	}
	s.copiers.Wait()
}

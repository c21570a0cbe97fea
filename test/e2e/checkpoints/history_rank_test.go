package checkpoints

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/signal"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"llmos/test/harness/jobhistory"
)

// This file has the program that the ranks of a history run. The program is a copy of the test
// binary.

const (
	rankProgramName = "history-rank"
	historyUmask    = 0o022
	// Two shards exceed the size up to which a node copies all files.
	historyShardBytes = 3 << 20
)

// The commands of the rank program. Each command takes one argument.
const (
	serveCommand   = "serve"   // serves requests on a socket in the given control directory
	requestCommand = "request" // performs the given request, and prints the response
)

// The suffixes of a task's files in the control directory.
const (
	socketSuffix = ".sock"
	signalSuffix = ".signal" // the response to the operations at SIGTERM
)

// rankRequest is a request to a rank. The zero value only checks that the rank responds.
type rankRequest struct {
	Ops      []jobhistory.Op
	AtSignal bool // the rank performs Ops at SIGTERM, and then exits with code 0
	View     bool
	ExitCode *int // the rank exits after the response
}

type rankResponse struct {
	View  jobhistory.View
	Error string
}

func TestMain(m *testing.M) {
	if filepath.Base(os.Args[0]) != rankProgramName {
		os.Exit(m.Run())
	}
	syscall.Umask(historyUmask)
	if err := runRankProgram(os.Args[1], os.Args[2]); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(2)
	}
}

// installRankProgram copies the test binary to a path that every user can read.
func installRankProgram(t *testing.T) string {
	binary, err := os.ReadFile("/proc/self/exe")
	if err != nil {
		t.Fatal(err)
	}
	program := filepath.Join(publicTempDir(t, 0o755), rankProgramName)
	if err := os.WriteFile(program, binary, 0o755); err != nil {
		t.Fatal(err)
	}
	return program
}

// publicTempDir returns a temporary directory that tasks can reach. The path is short enough for
// a socket.
func publicTempDir(t testing.TB, mode os.FileMode) string {
	dir, err := os.MkdirTemp("", "history-")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := os.RemoveAll(dir); err != nil {
			t.Error(err)
		}
	})
	if err := os.Chmod(dir, mode); err != nil {
		t.Fatal(err)
	}
	return dir
}

func runRankProgram(command, argument string) error {
	if command == serveCommand {
		return serveRank(filepath.Join(argument, os.Getenv("LLMOS_TASK_ID")))
	}
	var request rankRequest
	if err := json.NewDecoder(strings.NewReader(argument)).Decode(&request); err != nil {
		return err
	}
	return json.NewEncoder(os.Stdout).Encode(request.perform())
}

// serveRank serves one request per connection. prefix is the path of the task's files in the
// control directory, without a suffix.
func serveRank(prefix string) error {
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, syscall.SIGTERM)
	listener, err := net.Listen("unix", prefix+socketSuffix)
	if err != nil {
		return err
	}
	go func() {
		<-signals
		_ = listener.Close()
	}()
	var atSignal *rankRequest
	for {
		conn, err := listener.Accept()
		if errors.Is(err, net.ErrClosed) {
			return stopRank(prefix, atSignal)
		}
		if err != nil {
			return err
		}
		request, err := serveRequest(conn)
		_ = conn.Close()
		switch {
		case err != nil:
			return err
		case request.ExitCode != nil:
			os.Exit(*request.ExitCode)
		case request.AtSignal:
			atSignal = &rankRequest{Ops: request.Ops}
		}
	}
}

// serveRequest sends an empty response when the work begins, and the result when the work ends.
func serveRequest(conn io.ReadWriter) (request rankRequest, err error) {
	if err := json.NewDecoder(conn).Decode(&request); err != nil {
		return request, err
	}
	encoder := json.NewEncoder(conn)
	var response rankResponse
	if err := encoder.Encode(response); err != nil {
		return request, err
	}
	if !request.AtSignal {
		response = request.perform()
	}
	return request, encoder.Encode(response)
}

// stopRank handles SIGTERM.
func stopRank(prefix string, atSignal *rankRequest) error {
	if atSignal == nil {
		os.Exit(128 + int(syscall.SIGTERM))
	}
	response, err := json.Marshal(atSignal.perform())
	if err != nil {
		return err
	}
	return os.WriteFile(prefix+signalSuffix, response, 0o644)
}

func (r rankRequest) perform() rankResponse {
	for _, op := range r.Ops {
		if err := op.Apply(".", historyShardBytes); err != nil {
			return rankResponse{Error: fmt.Sprintf("%+v: %v", op, err)}
		}
	}
	if !r.View {
		return rankResponse{}
	}
	view, err := jobhistory.ReadView(".")
	if err != nil {
		return rankResponse{Error: err.Error()}
	}
	if resume := os.Getenv("LLMOS_RESUME"); resume != "" {
		view.Resume = filepath.Base(resume)
	}
	return rankResponse{View: view}
}

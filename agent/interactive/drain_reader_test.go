package interactive

import (
	"bytes"
	"io"
	"testing"
	"testing/synctest"
	"time"

	pb "llmos/proto/llmos/v1"
)

// These tests run on the simulated clock of testing/synctest, so a sleep takes no real time.

// TestSlowReaderGetsAllOutputOfExitedCommand checks that a slow reader gets all output of an exited
// command, and that a background process cannot keep the stream open.
func TestSlowReaderGetsAllOutputOfExitedCommand(t *testing.T) {
	output := bytes.Repeat([]byte("x"), 8*maxMessageBytes)
	writeEvery := func(pause time.Duration, size int) func(*io.PipeWriter) {
		return func(w *io.PipeWriter) {
			for err := error(nil); err == nil; time.Sleep(pause) {
				_, err = w.Write(make([]byte, size))
			}
		}
	}
	for name, background := range map[string]func(*io.PipeWriter){
		"no background process":   func(w *io.PipeWriter) { w.Close() },
		"idle background process": func(*io.PipeWriter) {},
		"slow background process": writeEvery(time.Second, 1),
		"fast background process": writeEvery(time.Millisecond, maxMessageBytes),
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				later, w := io.Pipe()
				exited, ended := make(chan struct{}), make(chan struct{})
				close(exited)
				go func() { background(w); close(ended) }()
				defer func() { later.Close(); <-ended }()
				r := newDrainReader(io.MultiReader(bytes.NewReader(output), later), exited)
				var got []byte
				for buf := make([]byte, maxMessageBytes); len(got) < 4*minDrainBytes; {
					n, err := r.Read(buf)
					if got = append(got, buf[:n]...); err != nil {
						break
					}
					if len(got) <= len(output) || n > 1 {
						time.Sleep(time.Minute)
					}
				}
				if !bytes.HasPrefix(got, output) || len(got) >= 4*minDrainBytes {
					t.Errorf("read %d bytes; want the command's %d bytes and then the end of the stream", len(got), len(output))
				}
			})
		})
	}
}

// exitedCommand is a command that has exited. Close discards the unread output, as the kernel does.
type exitedCommand struct{ output *io.PipeReader }

func (exitedCommand) Resize(uint16, uint16) error { return nil }
func (exitedCommand) Wait() (int, error)          { return 0, nil }
func (c exitedCommand) Close()                    { c.output.Close() }

func TestTerminalDeliversOutputToSlowClient(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const size = scrollbackBytes + 4*maxMessageBytes
		r, w := io.Pipe()
		v, _, err := startTerminal("", false, exitedCommand{r}, io.Discard, r).attach(&pb.ExecStart{})
		if err != nil {
			t.Fatal(err)
		}
		go func() { _, _ = w.Write(make([]byte, size)); w.Close() }()
		got := 0
		for out := (*pb.ExecOutput)(nil); out.GetEnd() == nil; got += len(out.GetStdout()) {
			time.Sleep(time.Minute)
			out, _ = v.nextOutput()
		}
		if got != size {
			t.Errorf("the terminal client received %d bytes, want all %d", got, size)
		}
	})
}

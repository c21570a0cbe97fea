package interactive

import (
	"io"
	"strings"
	"testing"

	pb "llmos/proto/llmos/v1"
)

// TestReattachRedrawsScreenWithoutResendingTerminalQueries checks that a client that attaches to a terminal
// receives the last lines and the terminal modes, but none of the escape sequences that request a
// reply.
func TestReattachRedrawsScreenWithoutResendingTerminalQueries(t *testing.T) {
	const first = "\x1b[!p\x1b[H\x1b[2J"
	for written, want := range map[string]string{
		"one\r\ntwo $ ": first + "one\r\ntwo $ ",
		"a\x1b[31mb\x1b[0m\x1b[6n\x1b[c\x1b]11;?\x07\x1bP+q544e\x1b\\c":  first + "a\x1b[31mb\x1b[0mc",
		"$ vi\r\n\x1b[?1049h\x1b[?25l~~~":                                first + "\x1b[?1049h\x1b[?25l",
		"$ vi\r\n\x1b[?1049h~~~\x1b[?1049l$ \x1b[?2004h":                 first + "$ \x1b[?2004h",
		"~~~ from a screen that began long ago\x1b[2;3H\x1b[?1049lleft ": first + "left ",
	} {
		var complete, parts screenBuffer
		complete.write([]byte(written))
		for i := range len(written) {
			parts.write([]byte(written[i : i+1]))
		}
		if got, other := string(complete.redrawSequence()), string(parts.redrawSequence()); got != want || other != want {
			t.Errorf("redrawSequence() after %q =\n%q, and after writing byte by byte\n%q; want\n%q", written, got, other, want)
		}
	}
	var long screenBuffer
	long.write([]byte(strings.Repeat(strings.Repeat("x", 99)+"\n", 3*scrollbackBytes/100)))
	if rest, known := long.outputSince(long.endOffset - 7); !known || string(rest) != "xxxxxx\n" {
		t.Errorf("outputSince() for the last 7 bytes = %q, %v; want \"xxxxxx\n\", true", rest, known)
	}
	if _, known := long.outputSince(5); known || len(long.tail) > 2*scrollbackBytes || len(long.redrawSequence()) > maxRedrawBytes+len(first) {
		t.Errorf("the terminal keeps %d bytes and redraws %d bytes, want both bounded and the old output dropped",
			len(long.tail), len(long.redrawSequence()))
	}
}

// fakeCommand is a fake command that exits when its terminal hangs up.
type fakeCommand struct{ hungUp chan struct{} }

func (c fakeCommand) Resize(uint16, uint16) error { return nil }
func (c fakeCommand) Wait() (int, error)          { <-c.hungUp; return 0, nil }
func (c fakeCommand) Close() {
	select {
	case <-c.hungUp:
	default:
		close(c.hungUp)
	}
}

// TestOnlyNamedTerminalSurvivesClientDisconnect checks that a terminal without an ID ends when its
// client disconnects, and that a terminal with an ID keeps running. A client that another client
// has replaced cannot reattach automatically.
func TestOnlyNamedTerminalSurvivesClientDisconnect(t *testing.T) {
	begin := func(id string) (*terminal, *attachment, fakeCommand) {
		c := fakeCommand{make(chan struct{})}
		term := startTerminal(id, false, c, io.Discard, strings.NewReader("hello"))
		v, _, err := term.attach(&pb.ExecStart{TerminalId: id, Visitor: "first"})
		if err != nil {
			t.Fatal(err)
		}
		return term, v, c
	}
	_, v, c := begin("")
	v.detach()
	<-c.hungUp
	term, v, c := begin("kept")
	if !v.writeInput([]byte("abc")) {
		t.Error("writeInput() = false for the attached client, want true")
	}
	for written := false; !written; { // Wait until the command has printed "hello".
		_, written = v.nextOutput()
	}
	v.detach()
	_, started, err := term.attach(&pb.ExecStart{Visitor: "first", Return: &pb.ExecReturn{Shown: 2}})
	if err != nil || started.Typed != 3 || started.Shown != 2 {
		t.Errorf("attach() for a returning client = %v, %v; want Typed = 3 and Shown = 2", started, err)
	}
	if _, _, err = term.attach(&pb.ExecStart{Visitor: "second", Return: &pb.ExecReturn{Take: true}}); err != nil {
		t.Error(err)
	}
	if _, _, err = term.attach(&pb.ExecStart{Visitor: "first", Return: &pb.ExecReturn{Shown: 2}}); err == nil {
		t.Error("attach() let a displaced client reconnect automatically, want an error")
	}
	select {
	case <-c.hungUp:
		t.Error("the named terminal's command got a hangup when its client left, want it to keep running")
	default:
		c.Close()
	}
}

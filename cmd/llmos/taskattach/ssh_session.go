package taskattach

import (
	"context"
	"errors"
	"io"
	"sync"

	"golang.org/x/crypto/ssh"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

const (
	sshStdinChunkSize         = 32 << 10
	sshConnectionLostExitCode = 255 // same as ssh(1)
)

// Commands for "exec" requests, for "shell" requests without a terminal and for the sftp subsystem.
// For a "shell" request with a terminal, the agent chooses the same shell.
const (
	nonTTYShellCommand = `exec "$(command -v bash || echo /bin/sh)"`
	execCommand        = nonTTYShellCommand + ` -c "$1"`
	sftpServerCommand  = `exec "$LLMOS_PROGRAM" sftp-server`
)

// SFTPServerCommand returns the command that serves SFTP on standard input and output in a task.
func SFTPServerCommand() []string { return []string{"/bin/sh", "-c", sftpServerCommand} }

// sshSession is an SSH session channel, which runs one command (RFC 4254, section 6).
type sshSession struct {
	channel ssh.Channel
	start   *pb.ExecStart

	mu     sync.Mutex // serializes sends on stream
	stream pb.ClusterService_ExecClient
}

func (ss *sshServer) handleSession(ctx context.Context, newChannel ssh.NewChannel) {
	channel, requests, err := newChannel.Accept()
	if err != nil {
		return
	}
	defer channel.Close()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	s := &sshSession{channel: channel, start: &pb.ExecStart{JobId: ss.job, Rank: ss.rank}}
	var run sync.WaitGroup
	defer run.Wait()
	defer cancel() // runs when the client has closed the channel
	for r := range requests {
		begins, known := s.handleRequest(r)
		if begins && s.stream == nil {
			if s.stream, err = ss.cluster.Exec(ctx); err == nil {
				run.Go(func() { s.runCommand() })
			} else {
				ss.onError(err)
				known = false
			}
		}
		if r.WantReply {
			_ = r.Reply(known, nil)
		}
	}
}

// handleRequest handles a channel request. begins reports whether the request starts the command,
// and known reports whether the request was accepted.
func (s *sshSession) handleRequest(r *ssh.Request) (begins, known bool) {
	var text struct{ Text string }
	switch r.Type {
	case "pty-req":
		var p struct {
			Term                         string
			Columns, Rows, Width, Height uint32
			Modes                        string
		}
		if ssh.Unmarshal(r.Payload, &p) != nil {
			return false, false
		}
		s.start.Terminal, s.start.Term, s.start.Size = true, p.Term, &pb.TerminalSize{Rows: p.Rows, Columns: p.Columns}
	case "window-change":
		var p struct{ Columns, Rows, Width, Height uint32 }
		if ssh.Unmarshal(r.Payload, &p) != nil || s.stream == nil {
			return false, false
		}
		_ = s.sendInput(&pb.ExecInput{Input: &pb.ExecInput_Size{Size: &pb.TerminalSize{Rows: p.Rows, Columns: p.Columns}}})
	case "shell":
		if !s.start.Terminal {
			s.start.Command = []string{"/bin/sh", "-c", nonTTYShellCommand}
		}
		return true, true
	case "exec":
		if ssh.Unmarshal(r.Payload, &text) != nil {
			return false, false
		}
		s.start.Command = []string{"/bin/sh", "-c", execCommand, "sh", text.Text}
		return true, true
	case "subsystem":
		if ssh.Unmarshal(r.Payload, &text) != nil || text.Text != "sftp" {
			return false, false
		}
		s.start.Command = SFTPServerCommand()
		return true, true
	default:
		return false, false
	}
	return false, true
}

func (s *sshSession) sendInput(in *pb.ExecInput) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.stream.Send(in)
}

// runCommand starts the command, relays input and output, and sends the exit status to the client.
func (s *sshSession) runCommand() {
	code := uint32(sshConnectionLostExitCode)
	if err := s.sendInput(&pb.ExecInput{Input: &pb.ExecInput_Start{Start: s.start}}); err == nil || errors.Is(err, io.EOF) {
		code = s.copyOutputUntilExit()
	}
	_, _ = s.channel.SendRequest("exit-status", false, ssh.Marshal(struct{ Code uint32 }{code}))
	_ = s.channel.Close()
}

func (s *sshSession) copyOutputUntilExit() (code uint32) {
	for {
		out, err := s.stream.Recv()
		if err != nil {
			f := fault.From(fault.Crossed(err, false)).Fault
			s.writeErrorToClient(f.Message, f.Hint)
			return sshConnectionLostExitCode
		}
		switch out := out.GetOutput().(type) {
		case *pb.ExecOutput_Started:
			go s.forwardStdin()
		case *pb.ExecOutput_Stdout:
			_, err = s.channel.Write(out.Stdout)
		case *pb.ExecOutput_Stderr:
			_, err = s.channel.Stderr().Write(out.Stderr)
		case *pb.ExecOutput_End:
			s.writeErrorToClient(out.End.Reason, "")
			return uint32(out.End.ExitCode)
		}
		if err != nil {
			return sshConnectionLostExitCode
		}
	}
}

// writeErrorToClient writes a termination reason and hint to the client's standard error. It does
// nothing if reason is empty.
func (s *sshSession) writeErrorToClient(reason, hint string) {
	if reason == "" {
		return
	}
	text := "llmos: " + reason + "\r\n"
	if hint != "" {
		text += "hint: " + hint + "\r\n"
	}
	_, _ = io.WriteString(s.channel.Stderr(), text)
}

// forwardStdin copies the client's input to the command until the input ends.
func (s *sshSession) forwardStdin() {
	for buf := make([]byte, sshStdinChunkSize); ; {
		n, err := s.channel.Read(buf)
		if n > 0 && s.sendInput(&pb.ExecInput{Input: &pb.ExecInput_Stdin{Stdin: append([]byte(nil), buf[:n]...)}}) != nil {
			return
		}
		if err != nil {
			_ = s.sendInput(&pb.ExecInput{Input: &pb.ExecInput_StdinEnd{StdinEnd: true}})
			return
		}
	}
}

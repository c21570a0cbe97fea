package notifier

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/textproto"
	"slices"
	"strconv"
	"strings"

	"github.com/wneessen/go-mail"
	"github.com/wneessen/go-mail/smtp"

	"llmos/proto/fault"
	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
)

// implicitTLSPort is the port on which SMTP servers expect TLS from the start (RFC 8314).
const implicitTLSPort = "465"

// CheckSMTPServer validates the settings of an SMTP server.
func CheckSMTPServer(s *pb.SMTPServer, password string) error {
	host, port, _ := net.SplitHostPort(s.Address)
	_, portErr := strconv.ParseUint(port, 10, 16)
	switch {
	case portErr != nil || len(host) > maxEmailBytes || !isValidHost(strings.ToLower(host)):
		return fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "invalid address of the SMTP server").Hint("use HOST:PORT, such as smtp.example.com:587")
	case !IsEmailAddress(s.From):
		return fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "the sender's address is missing or invalid").Hint("add a sender, such as --from llmos@example.com")
	case (s.Username == "") != (password == ""):
		return fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "an SMTP login needs both a user name and a password").Hint("use --username together with --password-file")
	case len(s.Username) > maxEmailBytes || len(password) > limits.DestinationAddressBytes:
		return fault.New(pb.ErrorKind_ERROR_KIND_LIMIT, "the SMTP user name or password is too long; the limits are %d and %d bytes", maxEmailBytes, limits.DestinationAddressBytes)
	}
	return nil
}

// newEmail returns m as a plain-text mail.
func newEmail(from, to string, m Message) (*mail.Msg, error) {
	email := mail.NewMsg(mail.WithNoDefaultUserAgent())
	if email.From(from) != nil || email.To(to) != nil {
		return nil, errors.New("the address of the sender or the recipient is invalid")
	}
	lines := m.textLines()
	email.Subject("[llmos] " + strings.ReplaceAll(lines[0], "=?", "= ?")) // "=?" starts an encoded word
	email.SetDateWithValue(m.Timestamp)
	email.SetMessageIDWithValue(m.ID + from[strings.IndexByte(from, '@'):])
	email.SetGenHeader("Auto-Submitted", "auto-generated")
	email.SetBodyString(mail.TypeTextPlain, strings.Join(lines, "\n")+"\n")
	return email, nil
}

func (s *Sender) sendEmail(ctx context.Context, server *pb.SMTPServer, to string, m Message) error {
	if server == nil {
		return errors.New("the cluster has no SMTP server; an administrator can set one with llmos notify smtp")
	}
	email, err := newEmail(server.From, to, m)
	if err != nil {
		return err
	}
	hostName := s.hostName(ctx)
	tcp, err := new(net.Dialer).DialContext(ctx, "tcp", server.Address)
	if err != nil {
		return smtpError(ctx, "connection", err)
	}
	defer tcp.Close()
	stop := context.AfterFunc(ctx, func() { _ = tcp.Close() }) // the library would extend a deadline
	defer stop()
	conn := &limitedConn{Conn: tcp}
	client, err := s.newMailClient(conn, server.Address, hostName)
	if err != nil {
		return err
	}
	session, err := client.DialToSMTPClientWithContext(ctx)
	if err != nil {
		return smtpError(ctx, "connection", err)
	}
	if server.Username != "" {
		if err := s.logIn(ctx, session, server, conn.RemoteAddr()); err != nil {
			return err
		}
	}
	if err := client.SendWithSMTPClient(session, email); err != nil {
		return sendError(ctx, err, conn.readErr)
	}
	_ = session.Quit() // the server has accepted the mail
	return nil
}

// maxSMTPReplyBytes limits all replies of one SMTP session, including the TLS handshake.
const maxSMTPReplyBytes = 256 << 10

// limitedConn fails after maxSMTPReplyBytes, because the library buffers a reply of any size.
type limitedConn struct {
	net.Conn
	read    int
	readErr error
}

func (c *limitedConn) Read(p []byte) (int, error) {
	if c.read > maxSMTPReplyBytes {
		return 0, errors.New("the replies of the SMTP server are too long")
	}
	n, err := c.Conn.Read(p)
	c.read += n
	c.readErr = cmp.Or(c.readErr, err)
	return n, err
}

// newMailClient returns a client that uses conn, and encrypts the session if the server supports TLS.
func (s *Sender) newMailClient(conn net.Conn, address, hostName string) (*mail.Client, error) {
	host, port, _ := net.SplitHostPort(address) // validated by CheckSMTPServer
	config := &tls.Config{ServerName: host, RootCAs: s.rootCAs, MinVersion: tls.VersionTLS12}
	startTLS := mail.TLSOpportunistic
	if port == implicitTLSPort {
		conn, startTLS = tls.Client(conn, config), mail.NoTLS
	}
	local := conn.LocalAddr().(*net.TCPAddr).AddrPort().Addr()
	dial := func(context.Context, string, string) (net.Conn, error) { return conn, nil }
	return mail.NewClient(host, mail.WithDialContextFunc(dial), mail.WithTimeout(sendTimeout),
		mail.WithHELO(smtpClientName(hostName, local)),
		mail.WithTLSConfig(config), mail.WithTLSPolicy(startTLS), mail.WithoutNoop(), mail.WithoutRset())
}

// logIn checks the peer's address itself, because the library trusts the name localhost and no other loopback address.
func (s *Sender) logIn(ctx context.Context, session *smtp.Client, server *pb.SMTPServer, peer net.Addr) error {
	_, encrypted := session.TLSConnectionState()
	if tcp, ok := peer.(*net.TCPAddr); !encrypted && (!ok || !tcp.IP.IsLoopback()) {
		return errors.New("the SMTP server does not offer STARTTLS, so llmos did not send the password")
	}
	password, err := s.keys.DecryptSecret(server.SealedPassword, passwordAssociatedData(server))
	if err != nil {
		return errors.New("cannot decrypt the SMTP password; an administrator can set it again with llmos notify smtp")
	}
	host, _, _ := net.SplitHostPort(server.Address)
	auth := smtp.PlainAuth("", server.Username, string(password), host, true)
	_, offered := session.Extension("AUTH")
	if mechanisms := strings.Fields(offered); !slices.Contains(mechanisms, "PLAIN") && slices.Contains(mechanisms, "LOGIN") {
		auth = smtp.LoginAuth(server.Username, string(password), host, true)
	}
	if err := session.Auth(auth); err != nil {
		return smtpError(ctx, "login", err)
	}
	return nil
}

// sendError describes a failure after the login. A mail.SendError hides its cause, so readErr supplies a network error.
func sendError(ctx context.Context, err, readErr error) error {
	failure, ok := errors.AsType[*mail.SendError](err)
	if !ok {
		return smtpError(ctx, "message", err)
	}
	cause := readErr
	if failure.ErrorCode() != 0 {
		cause = &textproto.Error{Code: failure.ErrorCode()}
	}
	switch failure.Reason {
	case mail.ErrConnCheck, mail.ErrSMTPMailFrom:
		return smtpError(ctx, "sender", cause)
	case mail.ErrSMTPRcptTo:
		return smtpError(ctx, "recipient", cause)
	}
	return rejectedError{smtpError(ctx, "message", cause)}
}

// smtpError describes a failed step without the server's text, which can quote the login.
func smtpError(ctx context.Context, step string, err error) error {
	if reply, ok := errors.AsType[*textproto.Error](err); ok {
		return fmt.Errorf("the SMTP server rejected the %s with code %d", step, reply.Code)
	}
	return fmt.Errorf("cannot reach the SMTP server: %s", describeNetworkError(cmp.Or(ctx.Err(), err)))
}

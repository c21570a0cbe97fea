package notifier

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"mime"
	"mime/quotedprintable"
	"net"
	"net/smtp"
	"net/textproto"
	"slices"
	"strconv"
	"strings"
	"time"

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

// formatEmail returns m as a plain-text mail.
func formatEmail(from, to string, m Message) []byte {
	lines := m.textLines()
	var mail bytes.Buffer
	for _, header := range [][2]string{
		{"From", from},
		{"To", to},
		{"Subject", mime.QEncoding.Encode("utf-8", "[llmos] "+strings.ReplaceAll(lines[0], "=?", "= ?"))}, // "=?" starts an encoded word
		{"Date", m.Timestamp.Format(time.RFC1123Z)},
		{"Message-ID", "<" + m.ID + from[strings.IndexByte(from, '@'):] + ">"},
		{"Auto-Submitted", "auto-generated"},
		{"MIME-Version", "1.0"},
		{"Content-Type", "text/plain; charset=utf-8"},
		{"Content-Transfer-Encoding", "quoted-printable"},
	} {
		mail.WriteString(header[0] + ": " + header[1] + "\r\n")
	}
	mail.WriteString("\r\n")
	body := quotedprintable.NewWriter(&mail)
	_, _ = body.Write([]byte(strings.Join(lines, "\n") + "\n")) // a bytes.Buffer never fails
	_ = body.Close()
	return mail.Bytes()
}

func (s *Sender) sendEmail(ctx context.Context, server *pb.SMTPServer, to string, m Message) error {
	if server == nil {
		return errors.New("the cluster has no SMTP server; an administrator can set one with llmos notify smtp")
	}
	hostName := s.hostName(ctx)
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", server.Address)
	if err != nil {
		return smtpError("connection", err)
	}
	defer conn.Close()
	stop := context.AfterFunc(ctx, func() { _ = conn.SetDeadline(time.Now()) })
	defer stop()
	local := conn.LocalAddr().(*net.TCPAddr).AddrPort().Addr()
	client, err := s.startSMTPSession(&limitedConn{Conn: conn}, server.Address, smtpClientName(hostName, local))
	if err != nil {
		return err
	}
	if server.Username != "" {
		if err := s.logIn(client, server, conn.RemoteAddr()); err != nil {
			return err
		}
	}
	if err := client.Mail(server.From); err != nil {
		return smtpError("sender", err)
	}
	if err := client.Rcpt(to); err != nil {
		return smtpError("recipient", err)
	}
	if err := writeMail(client, formatEmail(server.From, to, m)); err != nil {
		return rejectedError{smtpError("message", err)}
	}
	_ = client.Quit() // the server has accepted the mail
	return nil
}

// maxSMTPReplyBytes limits all replies of one SMTP session, including the TLS handshake.
const maxSMTPReplyBytes = 256 << 10

// limitedConn fails after maxSMTPReplyBytes, because package smtp buffers a reply of any size.
type limitedConn struct {
	net.Conn
	read int
}

func (c *limitedConn) Read(p []byte) (int, error) {
	if c.read > maxSMTPReplyBytes {
		return 0, errors.New("the replies of the SMTP server are too long")
	}
	n, err := c.Conn.Read(p)
	c.read += n
	return n, err
}

// startSMTPSession greets the server, and encrypts the connection if the server supports TLS.
func (s *Sender) startSMTPSession(conn net.Conn, address, clientName string) (*smtp.Client, error) {
	host, port, _ := net.SplitHostPort(address) // validated by CheckSMTPServer
	config := &tls.Config{ServerName: host, RootCAs: s.rootCAs, MinVersion: tls.VersionTLS12}
	if port == implicitTLSPort {
		conn = tls.Client(conn, config)
	}
	client, err := smtp.NewClient(conn, host)
	if err != nil {
		return nil, smtpError("connection", err)
	}
	if err := client.Hello(clientName); err != nil {
		return nil, smtpError("greeting", err)
	}
	if offered, _ := client.Extension("STARTTLS"); offered && port != implicitTLSPort {
		if err := client.StartTLS(config); err != nil {
			return nil, smtpError("TLS handshake", err)
		}
	}
	return client, nil
}

func (s *Sender) logIn(client *smtp.Client, server *pb.SMTPServer, peer net.Addr) error {
	_, encrypted := client.TLSConnectionState()
	if tcp, ok := peer.(*net.TCPAddr); !encrypted && (!ok || !tcp.IP.IsLoopback()) {
		return errors.New("the SMTP server does not offer STARTTLS, so llmos did not send the password")
	}
	password, err := s.keys.DecryptSecret(server.SealedPassword, passwordAssociatedData(server))
	if err != nil {
		return errors.New("cannot decrypt the SMTP password; an administrator can set it again with llmos notify smtp")
	}
	if err := client.Auth(passwordAuth{server.Username, string(password)}); err != nil {
		return smtpError("login", err)
	}
	return nil
}

// passwordAuth implements the mechanisms PLAIN and LOGIN. Package smtp lacks LOGIN, which is the
// only password mechanism of some providers.
type passwordAuth struct{ username, password string }

func (a passwordAuth) Start(server *smtp.ServerInfo) (string, []byte, error) {
	if !slices.Contains(server.Auth, "PLAIN") && slices.Contains(server.Auth, "LOGIN") {
		return "LOGIN", nil, nil
	}
	return "PLAIN", []byte("\x00" + a.username + "\x00" + a.password), nil
}

func (a passwordAuth) Next(challenge []byte, more bool) ([]byte, error) {
	switch {
	case !more:
		return nil, nil
	case bytes.HasPrefix(bytes.ToLower(challenge), []byte("user")):
		return []byte(a.username), nil
	}
	return []byte(a.password), nil
}

func writeMail(client *smtp.Client, mail []byte) error {
	w, err := client.Data()
	if err != nil {
		return err
	}
	if _, err := w.Write(mail); err != nil {
		return err
	}
	return w.Close()
}

// smtpError describes a failed step without the server's text, which can quote the login.
func smtpError(step string, err error) error {
	if reply, ok := errors.AsType[*textproto.Error](err); ok {
		return fmt.Errorf("the SMTP server rejected the %s with code %d", step, reply.Code)
	}
	return fmt.Errorf("cannot reach the SMTP server: %s", describeNetworkError(err))
}

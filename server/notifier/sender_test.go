package notifier

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/http"
	"net/http/httptest"
	"net/textproto"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/wneessen/go-mail/smtp"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/server/keyring"
)

func testKeys(t *testing.T) Keys {
	keys, err := keyring.GenerateClusterKeys("c-1", make([]byte, 32))
	if err != nil {
		t.Fatal(err)
	}
	return keys
}

func TestWebhookDoesNotFollowRedirects(t *testing.T) {
	receiver := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != "/other" {
			http.Redirect(w, r, "/other", http.StatusTemporaryRedirect)
		}
	}))
	defer receiver.Close()
	err := NewSender(nil).sendWebhook(t.Context(), pb.DestinationKind_DESTINATION_KIND_WEBHOOK, &pb.DestinationTarget{Address: receiver.URL}, Message{})
	if want := "the receiver returned HTTP 307, and llmos does not follow redirects"; fmt.Sprint(err) != want {
		t.Errorf("sendWebhook() = %v, want %s", err, want)
	}
}

func TestRejectLocalAddress(t *testing.T) {
	for address, want := range map[string]error{"127.0.0.1:80": errLocalAddress, "[::ffff:127.0.0.1]:80": errLocalAddress, "[fe80::1]:80": errLocalAddress,
		"0.0.0.0:80": errLocalAddress, "10.0.0.5:80": nil} {
		if got := rejectLocalAddress("tcp", address, nil); !errors.Is(got, want) {
			t.Errorf("rejectLocalAddress(%s) = %v, want %v", address, got, want)
		}
	}
}

func TestCheckWildcardAddress(t *testing.T) {
	own := []net.Addr{&net.IPNet{IP: net.ParseIP("10.0.0.4"), Mask: net.CIDRMask(24, 32)}, &net.IPNet{IP: net.ParseIP("2001:db8::4")}}
	for address, want := range map[string]error{"10.0.0.4:80": errLocalAddress, "[::ffff:10.0.0.4]:80": errLocalAddress, "[2001:db8::4]:80": errLocalAddress,
		"[fd00:ec2::254]:80": errLocalAddress, "[fd00:ec2::254%eth0]:80": errLocalAddress, "100.100.100.200:80": errLocalAddress,
		"127.0.0.1:80": errLocalAddress, "10.0.0.5:80": nil} {
		if got := checkWildcardAddress(address, own); !errors.Is(got, want) {
			t.Errorf("checkWildcardAddress(%s) = %v, want %v", address, got, want)
		}
	}
}

// startSMTPServer serves one connection, and then sends the verbs that it received, and the
// arguments of EHLO. The server offers STARTTLS if config is not nil. overrides replaces the
// replies to some verbs, and an empty reply closes the connection.
func startSMTPServer(t *testing.T, config *tls.Config, overrides map[string]string) (address string, verbs <-chan []string) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { listener.Close() })
	done := make(chan []string, 1)
	go func() {
		conn, err := listener.Accept()
		if err != nil {
			done <- nil
			return
		}
		defer conn.Close()
		done <- serveSMTP(conn, config, overrides)
	}()
	return listener.Addr().String(), done
}

func serveSMTP(conn net.Conn, config *tls.Config, overrides map[string]string) (verbs []string) {
	replies := map[string]string{"EHLO": "250-test\r\n250 AUTH PLAIN", "STARTTLS": "220 ready", "AUTH": "235 ok", "MAIL": "250 ok", "RCPT": "250 ok", "DATA": "354 go", "QUIT": "221 bye"}
	if config != nil {
		replies["EHLO"] = "250-test\r\n250-STARTTLS\r\n250 AUTH PLAIN"
	}
	replies["."] = "250 ok"
	maps.Copy(replies, overrides)
	text := textproto.NewConn(conn)
	_ = text.PrintfLine("220 test")
	for {
		line, err := text.ReadLine()
		if err != nil {
			return verbs
		}
		verb, _, _ := strings.Cut(line, " ")
		if verb == "EHLO" {
			verbs = append(verbs, line)
		} else {
			verbs = append(verbs, verb)
		}
		if replies[verb] == "" {
			return verbs
		}
		_ = text.PrintfLine("%s", replies[verb])
		switch verb {
		case "STARTTLS":
			text = textproto.NewConn(tls.Server(conn, config))
		case "DATA":
			_, _ = text.ReadDotBytes()
			_ = text.PrintfLine("%s", replies["."])
		}
	}
}

func TestEmailLogsInOnlyAfterVerifiedSTARTTLS(t *testing.T) {
	certSource := httptest.NewTLSServer(nil)
	defer certSource.Close()
	trusted := x509.NewCertPool()
	trusted.AddCert(certSource.Certificate())
	for roots, want := range map[*x509.CertPool]string{trusted: "EHLO [127.0.0.1] STARTTLS EHLO [127.0.0.1] AUTH MAIL RCPT DATA QUIT",
		x509.NewCertPool(): "EHLO [127.0.0.1] STARTTLS"} {
		address, verbs := startSMTPServer(t, &tls.Config{Certificates: certSource.TLS.Certificates}, nil)
		sender := &Sender{keys: testKeys(t), rootCAs: roots, hostName: func(context.Context) string { return "head" }}
		server := &pb.SMTPServer{Address: address, From: "llmos@example.com", Username: "relay"}
		server.SealedPassword, _ = EncryptPassword(sender.keys, server, "password")
		err := sender.sendEmail(t.Context(), server, "ann@example.com", NewTestMessage(state.New(), "mail", certSource.Certificate().NotBefore))
		if got := strings.Join(<-verbs, " "); got != want || (err == nil) != (roots == trusted) {
			t.Errorf("sendEmail() = %v after the commands %q, want %q and success only with a trusted certificate", err, got, want)
		}
	}
}

func TestEmailErrorNamesStepWithoutServerText(t *testing.T) {
	const closed = "cannot reach the SMTP server: the connection was closed or the response was invalid"
	for _, c := range []struct {
		replies    map[string]string
		want       string
		isRejected bool
	}{
		{map[string]string{"AUTH": "535 secret"}, "the SMTP server rejected the login with code 535", false},
		{map[string]string{"MAIL": "550 secret"}, "the SMTP server rejected the sender with code 550", false},
		{map[string]string{"RCPT": "450 secret"}, "the SMTP server rejected the recipient with code 450", false},
		{map[string]string{".": "554 secret"}, "the SMTP server rejected the message with code 554", true},
		{map[string]string{"RCPT": ""}, closed, false},
		{map[string]string{"RCPT": strings.Repeat("250-long\r\n", maxSMTPReplyBytes/5) + "250 ok"}, closed, false},
		{map[string]string{"QUIT": ""}, "<nil>", false},
		// The user name and the password are in base64.
		{map[string]string{"EHLO": "250-test\r\n250 AUTH LOGIN", "AUTH": "334 VXNlcm5hbWU6", "cmVsYXk=": "334 UGFzc3dvcmQ6",
			"cGFzc3dvcmQ=": "235 ok"}, "<nil>", false},
	} {
		address, _ := startSMTPServer(t, nil, c.replies)
		sender := &Sender{keys: testKeys(t), hostName: func(context.Context) string { return "head" }}
		server := &pb.SMTPServer{Address: address, From: "llmos@example.com", Username: "relay"}
		server.SealedPassword, _ = EncryptPassword(sender.keys, server, "password")
		err := sender.sendEmail(t.Context(), server, "ann@example.com", Message{})
		if fmt.Sprint(err) != c.want || errors.As(err, new(rejectedError)) != c.isRejected {
			t.Errorf("sendEmail() with the replies %.40q = %#v, want %s and rejected = %t", c.replies, err, c.want, c.isRejected)
		}
	}
}

func TestEmailTimesOutIfServerDoesNotReply(t *testing.T) {
	address, _ := startSMTPServer(t, nil, map[string]string{"RCPT": "250-unfinished"})
	ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
	defer cancel()
	sender := &Sender{hostName: func(context.Context) string { return "head" }}
	err := sender.sendEmail(ctx, &pb.SMTPServer{Address: address, From: "llmos@example.com"}, "ann@example.com", Message{})
	if want := "cannot reach the SMTP server: no response within 15s"; fmt.Sprint(err) != want {
		t.Errorf("sendEmail() = %v, want %s", err, want)
	}
}

func TestEndlessSMTPGreetingIsRejected(t *testing.T) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = listener.Close() }()
	go func() {
		conn, err := listener.Accept()
		if err != nil {
			return
		}
		defer func() { _ = conn.Close() }()
		for err == nil {
			_, err = conn.Write([]byte("220-" + strings.Repeat("a", 1000) + "\r\n"))
		}
	}()
	sender := &Sender{hostName: func(context.Context) string { return "head" }}
	server := &pb.SMTPServer{Address: listener.Addr().String(), From: "llmos@example.com"}
	err = sender.sendEmail(t.Context(), server, "ann@example.com", Message{})
	if err == nil || !strings.Contains(err.Error(), "the response was invalid") {
		t.Errorf("sendEmail() = %.200v, want an error about the response", err)
	}
}

func TestEmailSendsNoPasswordInClearTextToRemoteServer(t *testing.T) {
	address, verbs := startSMTPServer(t, nil, nil)
	client, err := smtp.Dial(address)
	if err != nil {
		t.Fatal(err)
	}
	sender := NewSender(testKeys(t))
	server := &pb.SMTPServer{Address: address, Username: "relay"}
	server.SealedPassword, _ = EncryptPassword(sender.keys, server, "password")
	err = sender.logIn(t.Context(), client, server, &net.TCPAddr{IP: net.IPv4(192, 0, 2, 1)})
	client.Close()
	if got := <-verbs; err == nil || slices.Contains(got, "AUTH") {
		t.Errorf("logIn() = %v after the commands %v, want an error and no AUTH", err, got)
	}
}

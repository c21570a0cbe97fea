package notifier

import (
	"bytes"
	"encoding/json"
	"net/mail"
	"strings"
	"testing"

	pb "llmos/proto/llmos/v1"
)

func TestInertTextKeepsOnlyWebLinks(t *testing.T) {
	for text, want := range map[string]string{
		"rank 0: see https://example.com/a":   "rank 0: see https://example.com/a",
		"javascript:alert(1) FILE:///etc":     "javascript[:]alert(1) FILE[:]///etc",
		"http:ftp://host xhttps://host":       "http:ftp[:]//host xhttps[:]//host",
		`\\\host \\\\host`:                    `\ \ \host \ \ \ \host`,
		"@channel ann@example.com":            "(at)channel ann(at)example.com",
		"one\r\nBcc: x\u2028y\u202ez\x00":     "one  Bcc: x y z ",
		`\\host\share slack://open mailto:me`: `\ \host\share slack[:]//open mailto[:]me`,
	} {
		if got := inertText(text); got != want {
			t.Errorf("inertText(%q) = %q, want %q", text, got, want)
		}
	}
}

func TestSlackBodyHasNoMentionOrLink(t *testing.T) {
	m := Message{Data: messageData{Title: "<!channel> <@U1>", Message: "<ssh://host|click> &lt;", Cluster: "lab"}}
	body, err := webhookBody(pb.DestinationKind_DESTINATION_KIND_SLACK, m)
	if err != nil {
		t.Fatal(err)
	}
	var got struct{ Text string }
	want := "&lt;!channel&gt; &lt;(at)U1&gt;\n&lt;ssh[:]//host|click&gt; &amp;lt;\nCluster: lab"
	if err := json.Unmarshal(body, &got); err != nil || got.Text != want {
		t.Errorf("webhookBody() = %s, want the text %q", body, want)
	}
}

func TestEmailHasNoInjectedHeader(t *testing.T) {
	m := Message{ID: "msg_1", Data: messageData{Title: "x\r\nBcc: eve =?utf-8?q?=0A?=", Message: "\r\n.\r\nRSET"}}
	email, err := newEmail("llmos@example.com", "ann@example.com", m)
	if err != nil {
		t.Fatal(err)
	}
	var out bytes.Buffer
	if _, err := email.WriteTo(&out); err != nil {
		t.Fatal(err)
	}
	text := out.Bytes()
	got, err := mail.ReadMessage(bytes.NewReader(text))
	if err != nil || got.Header.Get("Bcc") != "" || strings.Contains(got.Header.Get("Subject"), "=?") || bytes.Contains(text, []byte("\n.\r")) {
		t.Errorf("newEmail() = %q, want no Bcc header, encoded word or end of data", text)
	}
}

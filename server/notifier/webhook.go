package notifier

import (
	"bytes"
	"context"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	pb "llmos/proto/llmos/v1"
)

// Webhooks are signed as https://www.standardwebhooks.com specifies.

const (
	signingKeyBytes  = 32
	maxResponseBytes = 64 << 10 // of the headers, and of the body, which is read only to reuse the connection
)

var errLocalAddress = errors.New("the host name resolves to a loopback, link-local or metadata address, or to the server itself")

// metadataAddresses lists the cloud metadata services whose address is not link-local.
var metadataAddresses = []netip.Addr{netip.MustParseAddr("fd00:ec2::254"), netip.MustParseAddr("100.100.100.200")}

// NewSigningKey returns a random signing key, and the form in which receivers configure the key.
func NewSigningKey() (key []byte, text string) {
	key = make([]byte, signingKeyBytes)
	_, _ = rand.Read(key) // never fails
	return key, "whsec_" + base64.StdEncoding.EncodeToString(key)
}

func sign(key []byte, id, timestamp string, body []byte) string {
	mac := hmac.New(sha256.New, key)
	mac.Write([]byte(id + "." + timestamp + "."))
	mac.Write(body)
	return "v1," + base64.StdEncoding.EncodeToString(mac.Sum(nil))
}

// slackEscaper escapes the characters that start Slack's mentions and links.
var slackEscaper = strings.NewReplacer("&", "&amp;", "<", "&lt;", ">", "&gt;")

func webhookBody(kind pb.DestinationKind, m Message) ([]byte, error) {
	if kind != pb.DestinationKind_DESTINATION_KIND_SLACK {
		return json.Marshal(m)
	}
	text := slackEscaper.Replace(strings.Join(m.textLines(), "\n"))
	return json.Marshal(map[string]any{"text": text, "mrkdwn": false, "unfurl_links": false, "unfurl_media": false})
}

func (s *Sender) sendWebhook(ctx context.Context, kind pb.DestinationKind, target *pb.DestinationTarget, m Message) error {
	body, err := webhookBody(kind, m)
	if err != nil {
		return rejectedError{fmt.Errorf("cannot encode the message: %w", err)}
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, target.Address, bytes.NewReader(body))
	if err != nil {
		return errors.New("the URL is invalid")
	}
	timestamp := strconv.FormatInt(time.Now().Unix(), 10)
	req.Header.Set("Content-Type", "application/json")
	req.Header.Set("User-Agent", "llmos")
	req.Header.Set("Webhook-Id", m.ID)
	req.Header.Set("Webhook-Timestamp", timestamp)
	req.Header.Set("Webhook-Signature", sign(target.SigningKey, m.ID, timestamp, body))
	if s.client == nil {
		s.client = s.newHTTPClient(req)
	}
	resp, err := s.client.Do(req)
	if err != nil {
		return errors.New("cannot reach the receiver: " + describeNetworkError(err))
	}
	defer resp.Body.Close()
	_, _ = io.Copy(io.Discard, io.LimitReader(resp.Body, maxResponseBytes)) // the status decides
	return responseError(resp)
}

func responseError(resp *http.Response) error {
	status := resp.StatusCode
	pause := parseRetryAfter(resp.Header, time.Now())
	switch {
	case status/100 == 2:
		return nil
	case status/100 == 3:
		return fmt.Errorf("the receiver returned HTTP %d, and llmos does not follow redirects", status)
	case pause > 0:
		return pauseError{status, pause}
	case status == http.StatusTooManyRequests:
		return errors.New("the receiver returned HTTP 429")
	}
	return rejectedError{fmt.Errorf("the receiver returned HTTP %d", status)}
}

// newHTTPClient returns a client for the URL of req. A host name must not lead to the server's own
// host or to a cloud metadata service, because a user may control the name's DNS record. To allow
// such a receiver, an administrator lists its IP address or localhost.
func (s *Sender) newHTTPClient(req *http.Request) *http.Client {
	dialer := &net.Dialer{}
	host := req.URL.Hostname()
	proxy, _ := http.ProxyFromEnvironment(req) // the transport reports an invalid proxy
	if proxy == nil && !isIPAddress(host) && !strings.EqualFold(host, "localhost") {
		dialer.Control = rejectLocalAddress
		if s.wildcard { // an exact entry may name the server's own LAN address
			dialer.Control = rejectWildcardAddress
		}
	}
	return &http.Client{
		Transport: &http.Transport{Proxy: http.ProxyFromEnvironment, DialContext: dialer.DialContext, MaxResponseHeaderBytes: maxResponseBytes,
			TLSClientConfig: &tls.Config{RootCAs: s.rootCAs, MinVersion: tls.VersionTLS12}, TLSHandshakeTimeout: sendTimeout},
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}
}

func rejectLocalAddress(_, address string, _ syscall.RawConn) error {
	addrPort, err := netip.ParseAddrPort(address)
	if err != nil {
		return err
	}
	if !addrPort.Addr().Unmap().IsGlobalUnicast() { // private networks count as global unicast
		return errLocalAddress
	}
	return nil
}

// rejectWildcardAddress checks the address of a host name that only a wildcard entry allows.
func rejectWildcardAddress(_, address string, _ syscall.RawConn) error {
	own, err := net.InterfaceAddrs()
	if err != nil {
		return err
	}
	return checkWildcardAddress(address, own)
}

// checkWildcardAddress rejects local addresses, metadata services and the interface addresses in own.
func checkWildcardAddress(address string, own []net.Addr) error {
	if err := rejectLocalAddress("", address, nil); err != nil {
		return err
	}
	addr := netip.MustParseAddrPort(address).Addr().Unmap().WithZone("") // rejectLocalAddress has parsed the address
	isOwn := func(a net.Addr) bool {
		network, ok := a.(*net.IPNet)
		return ok && network.IP.Equal(addr.AsSlice())
	}
	if slices.Contains(metadataAddresses, addr) || slices.ContainsFunc(own, isOwn) {
		return errLocalAddress
	}
	return nil
}

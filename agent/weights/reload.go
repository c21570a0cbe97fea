package weights

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"syscall"
	"time"

	"llmos/proto/inference"
	pb "llmos/proto/llmos/v1"
)

const (
	reloadTimeout  = 30 * time.Minute // the default time for a replica's start
	maxAnswerBytes = 300              // of an engine's answer, in an error
)

// Engine is the running program of a replica.
type Engine struct {
	Service *pb.ServiceSpec
	Role    *pb.RoleSpec
	Hosts   []string // the addresses on which the program may listen
	Port    int
}

// Reload makes the engine serve the weights in dir. The error is an *InvalidError if the engine has rejected
// the weights. After any error, the engine can be paused or have a mix of versions.
func (e Engine) Reload(ctx context.Context, dir string, version int64) error {
	reload := inference.ReloadFor(e.Service)
	if reload == nil {
		return errors.New("the program cannot load other weights while it runs")
	}
	command := inference.ByName(e.Service.Engine).ParseCommand(e.Role)
	key, _ := command.APIKey() // a job with an unknown key is rejected
	key = cmp.Or(command.Value(reload.AdminKeyFlag), key)
	ctx, cancel := context.WithTimeout(ctx, reloadTimeout)
	defer cancel()
	for _, call := range reload.Calls(dir, version) {
		status, answer, err := e.post(ctx, call, key)
		switch {
		case err != nil:
			return fmt.Errorf("POST %s failed: %w", call.Path, err)
		case status == http.StatusNotFound && !call.Loads: // older versions lack some endpoints
		case status >= http.StatusMultipleChoices:
			return invalidf("the engine answered POST %s with status %d: %s", call.Path, status, answer)
		}
	}
	return nil
}

func (e Engine) post(ctx context.Context, call inference.Call, key string) (status int, answer string, err error) {
	body := []byte("{}")
	if call.Body != nil {
		if body, err = json.Marshal(call.Body); err != nil {
			return 0, "", err
		}
	}
	var resp *http.Response
	for _, host := range e.Hosts {
		origin := url.URL{Scheme: "http", Host: net.JoinHostPort(host, strconv.Itoa(e.Port))}
		var req *http.Request
		if req, err = http.NewRequestWithContext(ctx, http.MethodPost, origin.String()+call.Path, bytes.NewReader(body)); err != nil {
			return 0, "", err
		}
		if req.Header.Set("Content-Type", "application/json"); key != "" {
			req.Header.Set("Authorization", "Bearer "+key)
		}
		// A Transport follows no redirects and uses no proxy.
		if resp, err = (&http.Transport{DisableKeepAlives: true}).RoundTrip(req); !errors.Is(err, syscall.ECONNREFUSED) {
			break
		}
	}
	if err != nil {
		return 0, "", err
	}
	defer resp.Body.Close()
	text, err := io.ReadAll(io.LimitReader(resp.Body, maxAnswerBytes))
	return resp.StatusCode, strings.Join(strings.Fields(strings.ToValidUTF8(string(text), "")), " "), err
}

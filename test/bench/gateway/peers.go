package main

import (
	"bufio"
	"bytes"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"strconv"

	"llmos/test/harness/rig"
	"llmos/test/harness/wait"
)

// This file runs the routers that users would pick instead of the gateway. They keep their default
// settings, apart from addresses and logging.

var peerArgs = [][]string{
	{"smg", "launch", "--log-level", "warn"},
	{"vllm-router", "--log-level", "warning"},
}

// peerResponses holds the replica's responses to the routers' own requests, by path. vllm-router asks for
// the tokens of each prompt. The short list of tokens lowers its cost.
var peerResponses = map[string]string{
	"/health":                     `{}`,
	"/version":                    `{"version":"0.36.0"}`,
	"/v1/models":                  `{"object":"list","data":[{"id":"null","object":"model","owned_by":"vllm","max_model_len":131072}]}`,
	"/v1/chat/completions/render": `{"request_id":"1","model":"null","features":null,"sampling_params":{},"token_ids":[1,2,3]}`,
}

func respondToPeer(w io.Writer, path string) error {
	body, isKnown := peerResponses[path]
	status := "200 OK"
	if !isKnown {
		status = "404 Not Found"
	}
	_, err := fmt.Fprintf(w, "HTTP/1.1 %s\r\nContent-Type: application/json\r\nContent-Length: %d\r\n\r\n%s", status, len(body), body)
	return err
}

// startPeers starts each router that is in the PATH, and waits until it forwards requests.
func (t *testbed) startPeers(backend string) error {
	for _, args := range peerArgs {
		name := args[0]
		if _, err := exec.LookPath(name); err != nil {
			fmt.Printf("%s is not in the PATH; to compare with it, run: pip install %[1]s\n", name)
			continue
		}
		metricsPort, err := rig.FreePort()
		if err != nil {
			return err
		}
		peer, err := t.startTarget(name, func(listen string) *exec.Cmd {
			host, port, _ := net.SplitHostPort(listen)
			cmd := exec.Command(name, args[1:]...)
			cmd.Args = append(cmd.Args, "--host", host, "--port", port, "--worker-urls", "http://"+backend)
			cmd.Args = append(cmd.Args, "--prometheus-host", host, "--prometheus-port", strconv.Itoa(metricsPort))
			cmd.Env = append(os.Environ(), "HF_HUB_OFFLINE=1", "RUST_LOG=warn")
			return cmd
		})
		if err != nil {
			return err
		}
		peer.rewritesResponses = true
		if err := peer.awaitForwarding(); err != nil {
			return fmt.Errorf("%s does not forward requests: %w", name, err)
		}
	}
	return nil
}

func (t *target) awaitForwarding() error {
	ctx, cancel := context.WithTimeout(context.Background(), startTimeout)
	defer cancel()
	return wait.Poll(ctx, func() error {
		c, err := t.dial(buildRequest(shortPrompt, ""))
		if err != nil {
			return err
		}
		defer func() { _ = c.Close() }()
		return c.call()
	})
}

func (t *target) dial(request []byte) (*clientConn, error) {
	c, err := dial(t.addr, request)
	if err == nil && t.rewritesResponses {
		c.reader = bufio.NewReader(c.Conn)
	}
	return c, err
}

// readAnyResponse reads a response whose length and encoding can vary.
func (c *clientConn) readAnyResponse() error {
	resp, err := http.ReadResponse(c.reader, nil)
	if err != nil {
		return err
	}
	defer func() { _ = resp.Body.Close() }()
	body, err := io.ReadAll(resp.Body)
	if err == nil && (resp.StatusCode != http.StatusOK || !bytes.Contains(body, []byte(`"Yes."`))) {
		return fmt.Errorf("%w: %s %q", errBadResponse, resp.Status, body)
	}
	return err
}

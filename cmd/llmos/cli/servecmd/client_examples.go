package servecmd

import (
	"cmp"
	"context"
	"fmt"
	"path/filepath"
	"strings"

	"llmos/cmd/llmos/cli/clibase"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/shellword"
	"llmos/transport"
	"llmos/transport/datadir"
)

// This file formats the commands with which a user sends a first request to a gateway.

// savedCAFile is where the examples save the CA certificate if the CLI has no client directory.
const savedCAFile = "llmos-ca.crt"

// gatewayAccess describes how a client reaches the preferred gateway.
type gatewayAccess struct {
	url         string // empty if no gateway is known
	caFile      string // empty if the client needs no CA file
	caPEM       string // set together with caFile
	keyOptional bool   // the gateway accepts the user's requests from this machine without an API key
}

// findGatewayAccess returns the zero value if the session cannot read the cluster's status.
func findGatewayAccess(ctx context.Context, s *clibase.Session) gatewayAccess {
	status, _ := s.GetStatus(ctx, &pb.GetStatusRequest{})
	if url := status.GetGatewayPublicUrl(); url != "" {
		return gatewayAccess{url: url}
	}
	g := gatewayAccess{url: cmp.Or(sortGatewayURLs(status.GetGateways())...)}
	// Only the gateway of `llmos dev` exempts local clients. Other gateways require an API key
	// even on a loopback address.
	g.keyOptional = s.ClientConfig.Dev && clibase.IsLoopbackURL(g.url)
	if !strings.HasPrefix(g.url, "https://") {
		return g
	}
	g.caFile, g.caPEM = savedCAFile, status.GetGatewayCa()
	if path, err := filepath.Abs(filepath.Join(s.ClientDir, datadir.TLSDir, transport.CAFile)); err == nil && s.ClientDir != "" {
		g.caFile = path
	}
	return g
}

// caStep tells the user how to get the CA file. The result is empty if the client needs no CA file.
func (g gatewayAccess) caStep() string {
	switch g.caFile {
	case "":
		return ""
	case savedCAFile:
		return "llmos key ca > " + savedCAFile
	}
	return g.caFile + " (copy this file to each client host)"
}

// curl returns a curl command for url.
func (g gatewayAccess) curl(url string) string {
	command := "curl"
	if g.caFile != "" {
		command += " --cacert " + shellword.Quote(g.caFile)
	}
	if !g.keyOptional {
		command += ` -H "Authorization: Bearer $LLMOS_API_KEY"`
	}
	if strings.Contains(url, "[") { // a shell would expand the brackets of an IPv6 address
		url = shellword.Quote(url)
	}
	return command + " " + url
}

// pythonGet returns a command that fetches url with Python's standard library.
func (g gatewayAccess) pythonGet(url string) string {
	const program = `import os, urllib.request as r; ` +
		`print(r.urlopen(r.Request(%q, headers={"Authorization": "Bearer " + %s})).read().decode())`
	return g.python(fmt.Sprintf(program, url, g.pythonKey()))
}

// pythonChat returns a command that sends a chat request with the package openai.
func (g gatewayAccess) pythonChat(model string) string {
	const program = `import os, openai; print(openai.OpenAI(base_url=%q, api_key=%s)` +
		`.chat.completions.create(model=%q, messages=[{"role": "user", "content": "Hello!"}]))`
	return g.python(fmt.Sprintf(program, g.url+"/v1", g.pythonKey(), model))
}

func (g gatewayAccess) pythonKey() string {
	if g.keyOptional {
		return `"none"`
	}
	return `os.environ["LLMOS_API_KEY"]`
}

func (g gatewayAccess) python(program string) string {
	command := "python3 -c " + shellword.Quote(program)
	if g.caFile != "" {
		command = "SSL_CERT_FILE=" + shellword.Quote(g.caFile) + " " + command
	}
	return command
}

// formatUsageLine formats one labeled line of a usage example.
func formatUsageLine(t clibase.Colorizer, label, text string) string {
	return fmt.Sprintf("  %s %s\n", t.Colorize(clibase.StyleFaint, fmt.Sprintf("%-8s", label)), text)
}

// formatKeyUsage shows how to list the models with a new API key. The result is empty if no gateway is known.
func formatKeyUsage(t clibase.Colorizer, g gatewayAccess) string {
	if g.url == "" {
		return ""
	}
	g.keyOptional = false
	text := formatUsageLine(t, "key", "set LLMOS_API_KEY to this key")
	if step := g.caStep(); step != "" {
		text += formatUsageLine(t, "CA", step)
	}
	url := g.url + "/v1/models"
	return text + formatUsageLine(t, "try it", g.curl(url)) + formatUsageLine(t, "Python", g.pythonGet(url))
}

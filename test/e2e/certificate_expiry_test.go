package e2e

import (
	"encoding/pem"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"llmos/server/keyring"
	"llmos/test/harness/rig"
	"llmos/test/harness/wait"
	"llmos/transport"
)

// longDowntime is a downtime that exceeds the lifetime of a server or agent certificate.
const longDowntime = 40 * 24 * time.Hour

// expireCertificates replaces the certificates of stopped servers and agents with expired ones, as
// if they had been down for longDowntime.
func (c *testCluster) expireCertificates(members ...*rig.Process) {
	c.T.Helper()
	key, err := os.ReadFile(filepath.Join(c.Servers[0].DataDir, "ca.key"))
	if err != nil {
		c.T.Fatal(err)
	}
	block, _ := pem.Decode(key)
	for _, m := range members {
		tls := filepath.Join(m.DataDir, "tls")
		creds, err := transport.LoadCredentials(tls)
		if err != nil {
			c.T.Fatal(err)
		}
		authority, err := keyring.ParseCA(block.Bytes, creds.CA().Raw)
		if err != nil {
			c.T.Fatal(err)
		}
		csr, err := creds.CSR()
		if err != nil {
			c.T.Fatal(err)
		}
		old, err := authority.IssueCertificate(csr, creds.Identity(), nil, transport.NodeCertificateLifetime, time.Now().Add(-longDowntime))
		if err != nil {
			c.T.Fatal(err)
		}
		if err := creds.ReplaceCertificates(old); err != nil {
			c.T.Fatal(err)
		}
		if err := creds.Save(tls); err != nil {
			c.T.Fatal(err)
		}
	}
}

// runJobOnBothAgents runs a job that needs both agents.
func (c *testCluster) runJobOnBothAgents(name string) {
	c.T.Helper()
	id := c.submit(c.newJobSpec(name, 2, 1))
	c.finishJob(name)
	c.waitForSuccess(id)
}

// TestRestartRecoversFromExpiredCertificates checks that a cluster recovers automatically after
// being down for longer than its certificates are valid. An agent whose node was removed in the
// meantime needs a new token. It then rejoins with its old data directory and node ID.
func TestRestartRecoversFromExpiredCertificates(t *testing.T) {
	skipIfShort(t)
	c := startCluster(t, 1, 2, "1xH100-80GB")
	all := []*rig.Process{c.Servers[0], c.Agents[0], c.Agents[1]}
	for _, m := range all {
		m.Stop(wait.Timeout)
	}
	c.expireCertificates(all...)
	for _, m := range all {
		if err := m.Start(); err != nil {
			t.Fatal(err)
		}
	}
	c.runJobOnBothAgents("later")

	a := c.Agents[0]
	was, err := os.ReadFile(filepath.Join(a.DataDir, "identity.json"))
	if err != nil {
		t.Fatal(err)
	}
	a.Stop(wait.Timeout)
	c.expireCertificates(a)
	wait.For(t, "the node to be removed", func() bool { // removal succeeds once the node is unreachable
		_, err := c.Run(c.Ctx, "nodes", "rm", a.Name)
		return err == nil
	})
	if err := a.Start(); err != nil {
		t.Fatal(err)
	}
	wait.For(t, "the agent to log that its key is unknown", func() bool {
		log, err := os.ReadFile(a.LogFile)
		return err == nil && strings.Contains(string(log), "has no record of its key")
	})
	a.Stop(wait.Timeout)
	token, err := c.Token(c.Ctx, "agent")
	if err != nil {
		t.Fatal(err)
	}
	if err := a.StartWith("--token", token); err != nil {
		t.Fatal(err)
	}
	c.runJobOnBothAgents("again")
	if is, err := os.ReadFile(filepath.Join(a.DataDir, "identity.json")); err != nil || string(is) != string(was) {
		t.Errorf("identity.json of the rejoined agent is %s (error: %v), want the original %s", is, err, was)
	}
}

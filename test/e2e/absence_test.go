package e2e

import (
	"encoding/pem"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"llmos/server/keyring"
	"llmos/test/rig"
	"llmos/transport"
)

// absence is a downtime that exceeds the lifetime of a server or agent certificate.
const absence = 40 * 24 * time.Hour

// age replaces the certificates of stopped servers and agents with expired ones, as if they had
// been down for the duration absence.
func (d *desk) age(members ...*rig.Process) {
	d.t.Helper()
	key, err := os.ReadFile(filepath.Join(d.c.Servers[0].DataDir, "ca.key"))
	if err != nil {
		d.t.Fatal(err)
	}
	block, _ := pem.Decode(key)
	for _, m := range members {
		tls := filepath.Join(m.DataDir, "tls")
		creds, err := transport.LoadCredentials(tls)
		if err != nil {
			d.t.Fatal(err)
		}
		authority, err := keyring.ParseCA(block.Bytes, creds.CA().Raw)
		if err != nil {
			d.t.Fatal(err)
		}
		csr, err := creds.CSR()
		if err != nil {
			d.t.Fatal(err)
		}
		old, err := authority.IssueCertificate(csr, creds.Identity(), nil, transport.NodeCertificateLifetime, time.Now().Add(-absence))
		if err != nil {
			d.t.Fatal(err)
		}
		if err := creds.ReplaceCertificates(old); err != nil {
			d.t.Fatal(err)
		}
		if err := creds.Save(tls); err != nil {
			d.t.Fatal(err)
		}
	}
}

// runOnBoth runs a job that needs both agents.
func (d *desk) runOnBoth(name string) {
	d.t.Helper()
	id := d.submit(d.job(name, 2, 1))
	d.end(name)
	d.seeDone(id)
}

// TestRestartRecoversFromExpiredCertificates checks that a cluster recovers automatically after being down
// for longer than its certificates are valid. An agent whose node was removed in the meantime needs
// a new token. It then rejoins with its old data directory and node ID.
func TestRestartRecoversFromExpiredCertificates(t *testing.T) {
	slow(t)
	d := sit(t, 2, "1xH100-80GB")
	all := []*rig.Process{d.c.Servers[0], d.c.Agents[0], d.c.Agents[1]}
	for _, m := range all {
		m.Stop(patience)
	}
	d.age(all...)
	for _, m := range all {
		if err := m.Start(); err != nil {
			t.Fatal(err)
		}
	}
	d.runOnBoth("later")

	a := d.c.Agents[0]
	was, err := os.ReadFile(filepath.Join(a.DataDir, "identity.json"))
	if err != nil {
		t.Fatal(err)
	}
	a.Stop(patience)
	d.age(a)
	waitFor(t, "the node is removed", func() bool { // removal succeeds once the node is unreachable
		_, err := d.c.Run(d.ctx, "nodes", "rm", a.Name)
		return err == nil
	})
	if err := a.Start(); err != nil {
		t.Fatal(err)
	}
	waitFor(t, "the agent is told that its key is not on record", func() bool {
		log, err := os.ReadFile(a.LogFile)
		return err == nil && strings.Contains(string(log), "has no record of its key")
	})
	a.Stop(patience)
	token, err := d.c.Token(d.ctx, "agent")
	if err != nil {
		t.Fatal(err)
	}
	if err := a.StartWith("--token", token); err != nil {
		t.Fatal(err)
	}
	d.runOnBoth("again")
	if is, err := os.ReadFile(filepath.Join(a.DataDir, "identity.json")); err != nil || string(is) != string(was) {
		t.Errorf("the agent came back as %s (%v), and was %s", is, err, was)
	}
}

package agent

import (
	"bytes"
	"context"
	"errors"
	"time"

	pb "llmos/proto/llmos/v1"
	"llmos/transport"
	"llmos/transport/datadir"
)

const (
	keyRotationRetryDelay = 2 * time.Second  // delay before retrying a failed key update
	certRenewalTimeout    = 30 * time.Second // timeout for a forced certificate renewal
)

// queueKeyUpdate queues keys received from the leader, replacing any update that is still pending.
func (s *sessionManager) queueKeyUpdate(keys *pb.MemberKeys) {
	select {
	case <-s.keyUpdates:
	default:
	}
	// Cannot block: the channel was just drained and the session is the only sender.
	s.keyUpdates <- keys
}

// runKeyRotation applies key updates from the servers and publishes the applied revision in the
// node record.
func (c *components) runKeyRotation(ctx context.Context) {
	var keys *pb.MemberKeys // the latest key update; nil until the first arrives
	var again <-chan time.Time
	if c.tokenHasUnknownCA() {
		again = time.After(0)
	}
	for {
		select {
		case <-ctx.Done():
			return
		case keys = <-c.sessions.keyUpdates:
		case <-again:
		}
		if err := c.applyKeys(ctx, keys); err != nil {
			c.cfg.Log.Warn("failed to apply the cluster's rotated keys; retrying", "error", err)
			again = time.After(keyRotationRetryDelay)
			continue
		}
		again = nil
		c.devices.Record.Update(func(n *pb.Node) { n.KeysRevision = keys.GetRevision() })
	}
}

// tokenHasUnknownCA reports whether Config.Token pins a CA that the agent does not trust. Either
// the cluster rotated its CA while the agent was down, or the token is old.
func (c *components) tokenHasUnknownCA() bool {
	token, err := transport.ParseToken(c.cfg.Token)
	return err == nil && !c.dataDir.creds.TrustsCA(token.CAPin[:])
}

// applyKeys updates the agent's trusted CAs, certificates and gossip keys to match keys. If keys is
// nil, it only renews the certificates.
func (c *components) applyKeys(ctx context.Context, keys *pb.MemberKeys) error {
	creds := c.dataDir.creds
	needsRenewal := keys == nil
	for _, pin := range keys.GetAuthorities() {
		needsRenewal = needsRenewal || !creds.TrustsCA(pin)
	}
	if needsRenewal {
		if err := c.forceCertRenewal(ctx); err != nil {
			return err
		}
	}
	for _, pin := range keys.GetAuthorities() {
		if !creds.TrustsCA(pin) {
			return errors.New("the server that responded does not have the new certificate authority yet")
		}
	}
	if dropped := creds.PruneCAs(keys.GetAuthorities()); dropped || needsRenewal {
		if err := c.saveCredentials(); err != nil {
			return err
		}
		if end := c.sessions.cancelSession.Load(); end != nil && needsRenewal {
			(*end)() // reconnect so that the servers see the new certificate
		}
	}
	return c.applyGossipKeys(keys.GetGossip())
}

// forceCertRenewal renews the agent's certificates before they are due.
func (c *components) forceCertRenewal(ctx context.Context) error {
	csr, err := c.dataDir.creds.CSR()
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, certRenewalTimeout)
	defer cancel()
	der, err := c.renewCertificate(ctx, csr)
	if err != nil {
		return err
	}
	return c.dataDir.creds.ReplaceCertificates(der)
}

func (c *components) applyGossipKeys(keys [][]byte) error {
	if len(keys) == 0 {
		return nil
	}
	if c.gossip != nil {
		if err := c.gossip.SetKeys(keys); err != nil {
			return err
		}
	}
	if bytes.Equal(keys[0], c.dataDir.gossipKey) {
		return nil
	}
	if err := c.dataDir.WriteSecret(datadir.GossipKeyFile, keys[0]); err != nil {
		return err
	}
	c.dataDir.gossipKey = keys[0]
	return nil
}

package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/transport"
	"llmos/transport/advertise"
)

// gossipRejoinInterval is how often an agent without gossip peers tries to rejoin.
const gossipRejoinInterval = 5 * time.Second

// rejoinWarnInterval is the time between warnings that the agent cannot rejoin.
const rejoinWarnInterval = 10 * time.Minute

// imageGCInterval is how often the agent checks whether to prune unused container images.
const imageGCInterval = time.Minute

// portReleaseInterval is how often the agent releases the rendezvous ports of ended tasks.
const portReleaseInterval = 10 * time.Second

// runPeriodically calls do once per period until ctx is canceled.
func runPeriodically(ctx context.Context, period time.Duration, do func(now time.Time)) {
	tick := time.NewTicker(period)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case now := <-tick.C:
			do(now)
		}
	}
}

// watchDeviceInventory applies inventory changes to the node record, which is sent to the servers.
func (c *components) watchDeviceInventory(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case inv, open := <-c.inventoryChanges:
			if !open {
				return
			}
			c.devices.SetInventory(inv)
		}
	}
}

// maintainGossip joins gossip through the known servers, rejoins whenever the agent has no peers,
// and leaves when ctx is canceled.
func (c *components) maintainGossip(ctx context.Context) {
	again := time.NewTimer(0)
	defer again.Stop()
	for {
		select {
		case <-ctx.Done():
			_ = c.gossip.Leave(gossipLeaveTimeout)
			return
		case <-again.C:
			// Agents that returned at the same time may have found only each other.
			if len(c.gossip.Members()) < 2 || c.sessions.isConnected() && len(gossipServerAddrs(c.gossip.Members)()) == 0 {
				if _, err := c.gossip.Join(c.sessions.addrBook.candidates()); err != nil {
					c.cfg.Log.Debug("no gossip peers are reachable yet", "error", err)
				}
			}
			again.Reset(gossipRejoinInterval)
		}
	}
}

// renewCertificate requests a new certificate from any server. An expired certificate is renewed
// with the key that the cluster has on record. If that fails and the certificate has expired or its
// CA was replaced, the agent rejoins with Config.Token.
func (c *components) renewCertificate(ctx context.Context, csr []byte) ([]byte, error) {
	err := fmt.Errorf("no server address is known")
	addrs := c.sessions.addrBook.candidates()
	for _, addr := range addrs {
		var der []byte
		if der, err = c.renewCertificateAt(ctx, addr, csr); err == nil {
			return der, nil
		}
		if der, err = transport.RenewExpiredCertificate(ctx, addr, c.dataDir.creds, csr); err == nil {
			return der, nil
		}
	}
	if token, parseErr := transport.ParseToken(c.cfg.Token); parseErr == nil && (!time.Now().Before(c.dataDir.creds.NotAfter()) || !c.dataDir.creds.TrustsCA(token.CAPin[:])) {
		joined, joinErr := c.rejoinWithToken(ctx, token, c.dataDir.creds)
		if err = joinErr; err == nil {
			return joined.Credentials.CertificatesDER(), nil
		}
	}
	return nil, fmt.Errorf("renew the certificate: %w", err)
}

// rejoinWithToken joins the cluster again under the current node ID. It reuses the key in old, or
// generates a new key if old is nil.
func (c *components) rejoinWithToken(ctx context.Context, token transport.Token, old *transport.Credentials) (*transport.JoinResult, error) {
	addrs := c.sessions.addrBook.candidates()
	return transport.Join(ctx, transport.JoinRequest{Addrs: addrs, Token: token, Role: c.dataDir.id.Role, MemberID: c.dataDir.id.MemberID,
		Hosts: advertise.CertificateHosts(advertise.DetectHost(c.cfg.Advertise, c.cfg.Listen, addrs)), Existing: old})
}

// rejoinAfterRejection tries to rejoin a revoked or expired node with Config.Token and reports
// whether it succeeded. A rejected token is not tried again. The node gets a new key, because the
// old key may be compromised.
func (c *components) rejoinAfterRejection(ctx context.Context, rejection error) bool {
	token, err := transport.ParseToken(c.cfg.Token)
	if err == nil && !c.tokenRejected {
		var joined *transport.JoinResult
		if joined, err = c.rejoinWithToken(ctx, token, nil); err == nil {
			err = c.dataDir.creds.ReplaceKeyAndCertificates(joined.Credentials)
			if err == nil {
				err = c.saveCredentials()
			}
		}
		c.tokenRejected = fault.Kind(err) == pb.ErrorKind_ERROR_KIND_DENIED
	}
	if err != nil || c.tokenRejected {
		if time.Since(c.lastRejoinWarning) >= rejoinWarnInterval {
			c.lastRejoinWarning = time.Now()
			if c.cfg.Token == "" {
				err = errors.New("the agent was started without a join token")
			}
			c.cfg.Log.Warn("the servers rejected this node, and the agent has no valid token to rejoin", "reason", fault.From(rejection), "error", cmp.Or(err, errors.New("the servers rejected the token")))
		}
		return false
	}
	c.cfg.Log.Info("rejoined the cluster with the token", "reason", fault.From(rejection).Fault.GetMessage())
	return true
}

func (c *components) renewCertificateAt(ctx context.Context, addr string, csr []byte) ([]byte, error) {
	conn, err := c.dataDir.dialServer(addr)
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	resp, err := pb.NewJoinServiceClient(conn).Renew(ctx, &pb.RenewRequest{CsrDer: csr})
	if err != nil {
		return nil, err
	}
	return transport.RenewedCertificatesDER(resp), nil
}

func (c *components) saveCredentials() error {
	return c.dataDir.SaveCredentials(c.dataDir.creds)
}

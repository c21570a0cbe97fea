package transport

import (
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"errors"
	"time"

	pb "llmos/proto/llmos/v1"
)

// This file requests the servers' addresses from other members. The addresses are only hints,
// because every connection to a server verifies the server's certificate.

const (
	findServersTimeout = 5 * time.Second // for one member's response
	maxReferredServers = 8               // addresses that are accepted from one member
)

// TokenProof returns the value with which a joining host shows the agent agentID that the host has
// a join token. secretSHA256 is the hash of the token's secret, which the servers store. The agent
// can neither recover the secret from the proof nor use the proof through another agent.
func TokenProof(secretSHA256 []byte, agentID string) []byte {
	mac := hmac.New(sha256.New, secretSHA256)
	mac.Write([]byte("llmos find servers\x00" + agentID))
	return mac.Sum(nil)
}

// FindServers sends req to the members at addrs, and returns the server addresses in the first
// successful response. It contacts only members with role want; MEMBER_ROLE_UNSPECIFIED accepts any
// role.
func FindServers(ctx context.Context, addrs []string, creds *Credentials, want pb.MemberRole, req *pb.FindServersRequest) ([]string, error) {
	q := newDialQueue(ctx, addrs, nil, func(ctx context.Context, addr string) (*Conn, error) {
		return dialTLS(ctx, creds.network, addr, clientTLSConfig(creds, ProtoGRPC, want, ""))
	})
	defer q.close()
	var errs []error
	for r, ok := q.next(); ok; r, ok = q.next() {
		if r.err == nil {
			var servers []string
			if servers, r.err = callFindServers(ctx, r.conn, req); r.err == nil {
				return servers, nil
			}
		}
		errs = append(errs, r.err)
	}
	if len(errs) == 0 {
		return nil, errors.New("no member was contacted")
	}
	return nil, errors.Join(errs...)
}

// callFindServers sends req over conn, and closes conn.
func callFindServers(ctx context.Context, conn *Conn, req *pb.FindServersRequest) ([]string, error) {
	defer conn.Close()
	client, err := NewGRPCClientFromConn(conn)
	if err != nil {
		return nil, err
	}
	defer client.Close()
	ctx, cancel := context.WithTimeout(ctx, findServersTimeout)
	defer cancel()
	resp, err := pb.NewJoinServiceClient(client).FindServers(ctx, req)
	addrs := resp.GetServerAddrs()
	return addrs[:min(len(addrs), maxReferredServers)], err
}

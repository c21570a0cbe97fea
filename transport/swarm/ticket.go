package swarm

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/transport"
	"llmos/transport/chunk"
)

const (
	ticketPurpose = "tickets"
	maxBases      = 16
	// maxClockSkew is the tolerated difference between the clocks of a server and a node.
	maxClockSkew = time.Minute
)

// SignTicket signs a ticket. Sources accept only tickets that a server has signed.
func SignTicket(creds *transport.Credentials, t *pb.Ticket) (*pb.SignedTicket, error) {
	message, err := proto.Marshal(t)
	if err != nil {
		return nil, fmt.Errorf("cannot encode the transfer ticket: %w", err)
	}
	signature, cert, err := creds.Sign(ticketPurpose, message)
	if err != nil {
		return nil, err
	}
	return &pb.SignedTicket{Ticket: message, Signature: signature, CertificateDer: cert}, nil
}

// accessGrant is the parsed form of a ticket: the readable content, the sealer and the permitted
// delta bases.
type accessGrant struct {
	content chunk.Digest
	sealer  *frameSealer
	key     string // the sealer's encryption key
	bases   [][]byte
}

// parseTicket decodes a ticket without verifying the signature. A fetching node needs no more than
// that, because each source verifies the ticket.
func parseTicket(signed *pb.SignedTicket) (*pb.Ticket, *accessGrant, error) {
	t := &pb.Ticket{}
	if err := proto.Unmarshal(signed.GetTicket(), t); err != nil {
		return nil, nil, fmt.Errorf("cannot decode the transfer ticket: %w", err)
	}
	d, err := chunk.DigestFromBytes(t.ContentSha256)
	if err != nil {
		return nil, nil, fmt.Errorf("invalid transfer ticket: %w", err)
	}
	if len(t.BasesSha256) > maxBases {
		return nil, nil, fmt.Errorf("invalid transfer ticket: the ticket lists %d delta bases; the limit is %d", len(t.BasesSha256), maxBases)
	}
	s, err := newFrameSealer(d, t.Key)
	if err != nil {
		return nil, nil, fmt.Errorf("invalid transfer ticket: %w", err)
	}
	return t, &accessGrant{content: d, sealer: s, key: string(t.Key), bases: t.BasesSha256}, nil
}

// verifyTicket checks that a server of this cluster signed the ticket, that the ticket was issued
// to reader, and that the ticket has not expired.
func verifyTicket(creds *transport.Credentials, signed *pb.SignedTicket, reader transport.Identity, now time.Time) (*accessGrant, error) {
	refuse := func(err error) (*accessGrant, error) {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_DENIED, "%s is not allowed to read this content: %w", reader, err)
	}
	if signed == nil {
		return refuse(errors.New("the request has no transfer ticket"))
	}
	if _, err := creds.VerifySigned(ticketPurpose, signed.Ticket, signed.Signature, signed.CertificateDer, pb.MemberRole_MEMBER_ROLE_SERVER); err != nil {
		return refuse(err)
	}
	t, p, err := parseTicket(signed)
	switch {
	case err != nil:
		return refuse(err)
	case t.ClusterId != reader.ClusterID || t.Role != reader.Role || t.ReaderId != reader.MemberID:
		return refuse(fmt.Errorf("the transfer ticket was issued to %s %s", transport.RoleName(t.Role), t.ReaderId))
	case now.Add(-maxClockSkew).UnixMilli() > t.ExpiresMs:
		return refuse(fmt.Errorf("the transfer ticket expired at %s", time.UnixMilli(t.ExpiresMs).UTC().Format(time.RFC3339)))
	}
	return p, nil
}

// allowsBase reports whether the ticket permits deltas against base.
func (g *accessGrant) allowsBase(base []byte) bool {
	return slices.ContainsFunc(g.bases, func(b []byte) bool { return string(b) == string(base) })
}

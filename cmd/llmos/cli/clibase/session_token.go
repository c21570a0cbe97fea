package clibase

import (
	"context"
	"log/slog"
	"slices"

	"llmos/cmd/llmos/credentials"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/transport"
)

// TokenEnvVar names the environment variable with the token that scripts use instead of a client
// directory.
const TokenEnvVar = "LLMOS_TOKEN"

// loginWithEnvToken exchanges a token for a certificate. The certificate stays in memory and is
// renewed until ctx is canceled.
func loginWithEnvToken(ctx context.Context, text string, servers []string) (*credentials.ClientConfig, *transport.Credentials, error) {
	token, err := transport.ParseToken(text)
	if err != nil {
		return nil, nil, fault.From(err).At(TokenEnvVar, 0)
	}
	if len(servers) == 0 {
		return nil, nil, InvalidInputf("%s is set, but no server address was specified", TokenEnvVar).Hint("set --server or LLMOS_SERVER to an address such as 10.0.0.1:7300")
	}
	// Using the token's ID as the member ID tells the server to keep the token valid for further
	// logins.
	joined, err := transport.Join(ctx, transport.JoinRequest{Addrs: servers, Token: token, Role: pb.MemberRole_MEMBER_ROLE_USER, MemberID: token.ID})
	if err != nil {
		return nil, nil, err
	}
	go transport.RunCertificateRenewal(ctx, joined.Credentials, func(ctx context.Context, csr []byte) ([]byte, error) {
		return credentials.RequestRenewal(ctx, joined.Credentials, servers, csr)
	}, func() error { return nil }, slog.New(slog.DiscardHandler))
	return &credentials.ClientConfig{ClusterID: joined.ClusterID, Servers: slices.Clone(servers)}, joined.Credentials, nil
}

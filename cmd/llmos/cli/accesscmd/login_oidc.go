package accesscmd

import (
	"cmp"
	"context"
	"errors"
	"net/url"
	"strings"
	"time"

	"golang.org/x/oauth2"
	"google.golang.org/grpc"

	"llmos/cmd/llmos/credentials"
	"llmos/proto/client"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/server/auth"
	"llmos/server/oidc"
	"llmos/transport"
)

const (
	deviceAuthTimeout   = 15 * time.Minute // upper bound, in case the device code has no expiry
	maxProviderFailures = 5                // transient provider errors tolerated while polling
)

// loginWithOIDC authenticates the user with the cluster's identity provider and saves the issued
// certificate. It uses the OAuth device flow, so the browser can be on any machine.
func (f *LoginFlow) loginWithOIDC(ctx context.Context, pin transport.Pin) error {
	clusterID, err := f.discoverClusterID(ctx, pin)
	if err != nil {
		return err
	}
	replace, err := f.CheckExistingCredentials(clusterID, true)
	if err != nil {
		return err
	}
	c := client.New(f.servers, func(addr string) (*grpc.ClientConn, error) { return pin.NewGRPCClient(addr, clusterID) })
	defer c.Close()
	cluster := pb.NewLoginServiceClient(c)
	callCtx, cancel := context.WithTimeout(ctx, LoginTimeout)
	defer cancel()
	settings, err := cluster.GetProvider(callCtx, &pb.GetProviderRequest{})
	if err != nil {
		return err
	}
	idToken, accessToken, err := f.runDeviceAuthFlow(ctx, settings)
	if err != nil {
		return err
	}
	key, err := transport.GenerateKey()
	if err != nil {
		return err
	}
	csr, err := transport.NewCSR(key)
	if err != nil {
		return err
	}
	loginCtx, cancel := context.WithTimeout(ctx, LoginTimeout)
	defer cancel()
	resp, err := cluster.Login(loginCtx, &pb.LoginRequest{IdToken: idToken, AccessToken: accessToken, CsrDer: csr})
	if err != nil {
		return err
	}
	creds, err := pin.CredentialsFromResponse(resp.GetJoined(), key, clusterID)
	if err != nil {
		return fault.New(pb.ErrorKind_ERROR_KIND_INTERNAL, "invalid login response from the cluster: %w", err)
	}
	if err := f.SaveCredentials(ctx, replace, &credentials.ClientConfig{ClusterID: clusterID, Servers: credentials.MergeServerAddrs(f.servers, resp.Joined.ServerAddrs)}, creds); err != nil {
		return err
	}
	f.printLoginSummary(resp, creds)
	return nil
}

// discoverClusterID returns the cluster ID from the first reachable server.
func (f *LoginFlow) discoverClusterID(ctx context.Context, pin transport.Pin) (clusterID string, err error) {
	for _, addr := range f.servers {
		if clusterID, err = pin.DiscoverCluster(ctx, addr); err == nil {
			return clusterID, nil
		}
	}
	return "", err
}

func (f *LoginFlow) printLoginSummary(resp *pb.LoginResponse, creds *transport.Credentials) {
	var roles []string
	for _, r := range resp.Roles {
		roles = append(roles, auth.FormatGrant(r))
	}
	f.A.Printf("logged in as %s to cluster %s until %s; roles: %s\n", resp.Name, resp.Joined.ClusterId, creds.NotAfter().In(f.A.Location).Format(time.DateTime),
		cmp.Or(strings.Join(roles, ", "), "none"))
	if len(roles) == 0 {
		f.A.Eprintf("ask an administrator to grant you a role with: llmos user role %s member --queue QUEUE\n", resp.Name)
	}
}

// runDeviceAuthFlow prints a device code, waits for the user to enter the code on the provider's
// page, and returns the ID token and the access token.
func (f *LoginFlow) runDeviceAuthFlow(ctx context.Context, settings *pb.IdentityProvider) (idToken, accessToken string, err error) {
	found, err := oidc.Discover(ctx, settings)
	if err != nil {
		return "", "", err
	}
	oauthConfig := found.OAuthConfig("")
	if oauthConfig.Endpoint.DeviceAuthURL == "" {
		return "", "", fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "the identity provider at %s does not support login with a device code", settings.Issuer).
			Hint("ask an administrator to enable the device flow (OAuth 2.0 Device Authorization Grant) at the identity provider, or to create a login token for you")
	}
	ctx, cancel := context.WithTimeout(found.ClientContext(ctx), deviceAuthTimeout)
	defer cancel()
	code, verifier, err := found.StartDeviceFlow(ctx)
	if err != nil {
		return "", "", explainDeviceAuthError(settings, err)
	}
	f.A.Eprintf("open %s in any browser and enter this code:\n\n  %s\n\n", oidc.SanitizeForTerminal(code.VerificationURI), oidc.SanitizeForTerminal(code.UserCode))
	if code.VerificationURIComplete != "" {
		f.A.Eprintf("or open this link, which includes the code: %s\n", oidc.SanitizeForTerminal(code.VerificationURIComplete))
	}
	token, err := pollDeviceAccessToken(ctx, oauthConfig, code, verifier)
	if err != nil {
		return "", "", explainDeviceAuthError(settings, err)
	}
	if idToken, _ = token.Extra("id_token").(string); idToken == "" {
		return "", "", fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "the identity provider at %s did not return an ID token", settings.Issuer).
			Hint("ask an administrator to allow the openid scope for client %s at the identity provider", settings.ClientId)
	}
	return idToken, token.AccessToken, nil
}

// pollDeviceAccessToken polls the provider until the user approves or denies the login. Transient
// provider errors are retried.
func pollDeviceAccessToken(ctx context.Context, oauthConfig *oauth2.Config, code *oauth2.DeviceAuthResponse, verifier string) (token *oauth2.Token, err error) {
	var options []oauth2.AuthCodeOption
	if verifier != "" {
		options = append(options, oauth2.VerifierOption(verifier))
	}
	for range maxProviderFailures {
		token, err = oauthConfig.DeviceAccessToken(ctx, code, options...) // sleeps before each poll
		var urlErr *url.Error
		var answer *oauth2.RetrieveError
		transient := errors.As(err, &urlErr) || errors.As(err, &answer) && answer.ErrorCode == ""
		if !transient || ctx.Err() != nil {
			break
		}
	}
	return token, err
}

// explainDeviceAuthError converts a device flow error into a user-facing error with a hint.
func explainDeviceAuthError(settings *pb.IdentityProvider, err error) error {
	var answer *oauth2.RetrieveError
	var urlErr *url.Error
	switch {
	case errors.As(err, &answer) && answer.ErrorCode == "access_denied":
		return fault.New(pb.ErrorKind_ERROR_KIND_DENIED, "the login was denied on the identity provider's page").Hint("to try again, run: llmos login")
	case errors.As(err, &answer) && answer.ErrorCode == "expired_token", errors.Is(err, context.DeadlineExceeded) && !errors.As(err, &urlErr):
		return fault.New(pb.ErrorKind_ERROR_KIND_TIMEOUT, "the login code expired before it was entered").Hint("to get a new code, run: llmos login")
	case answer != nil && answer.ErrorCode != "":
		return fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "the identity provider at %s rejected client %s: %s", settings.Issuer, settings.ClientId,
			oidc.SanitizeForTerminal(strings.TrimSpace(answer.ErrorCode+" "+answer.ErrorDescription))).
			Hint("ask an administrator to allow the device flow for that client, and to check provider.client_secret in the access policy")
	}
	return fault.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "the request to the identity provider at %s failed: %s", settings.Issuer, oidc.SanitizeForTerminal(err.Error())).Hint("try again")
}

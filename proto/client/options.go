package client

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	mathrand "math/rand/v2"
	"time"

	"llmos/proto/util/backoff"
	"llmos/proto/util/ctxtime"
)

const (
	defaultConnectTimeout = 1500 * time.Millisecond // per server
	defaultAttemptTimeout = 6 * time.Second         // per unary try; longer than a server's wait for a leader
	initialBackoff        = 25 * time.Millisecond   // after the first failed round of all servers
	maxBackoff            = 1 * time.Second
	maxLeaderRedirects    = 3   // per round
	maxServers            = 64  // configured and discovered addresses together
	maxPerRankStreams     = 64  // maximum ranks whose logs are resumed on separate streams
	requestIDLen          = 16  // random bytes
	minJitterFraction     = 0.5 // lower bound of a jittered backoff, as a fraction
)

// options holds the settings of a Client. Tests override them.
type options struct {
	newID          func() string
	jitter         func() float64 // returns a value in [0, 1)
	sleep          func(ctx context.Context, d time.Duration)
	handleNotice   func(text string) // may be nil
	connectTimeout time.Duration
	attemptTimeout time.Duration
}

// Option configures a Client.
type Option func(*options)

func defaultOptions() options {
	return options{
		newID: newRequestID, jitter: mathrand.Float64, sleep: func(ctx context.Context, d time.Duration) { _ = ctxtime.Sleep(ctx, d) },
		connectTimeout: defaultConnectTimeout, attemptTimeout: defaultAttemptTimeout,
	}
}

func newRequestID() string {
	var b [requestIDLen]byte
	rand.Read(b[:]) // crypto/rand.Read never returns an error
	return hex.EncodeToString(b[:])
}

// backoff returns the delay after n failed rounds, for n >= 1. The delay is exponential, capped and
// jittered.
func (o *options) backoff(n int) time.Duration {
	d := backoff.Delay(initialBackoff, maxBackoff, n-1)
	return time.Duration(float64(d) * (minJitterFraction + (1-minJitterFraction)*o.jitter()))
}

package state

import (
	"iter"

	pb "llmos/proto/llmos/v1"
)

// Token returns the join token with the given ID, or nil.
func (s *State) Token(id string) *pb.JoinToken { return lookupRecord(s.tokens, []byte(id)) }

// Tokens iterates over the join tokens in ID order.
func (s *State) Tokens() iter.Seq[*pb.JoinToken] { return s.tokens.recordsWithPrefix(nil) }

// Token returns the join token with the given ID, or nil.
func (t *Txn) Token(id string) *pb.JoinToken { return t.tokens.record([]byte(id)) }

// TokenCount returns the number of join tokens, including used and expired tokens.
func (t *Txn) TokenCount() int { return t.tokens.Len() }

// PutToken stores a join token.
func (t *Txn) PutToken(k *pb.JoinToken) { t.tokens.putRecord([]byte(k.Id), k) }

// Tokens iterates over the join tokens in ID order. The number of tokens is bounded, so a full scan
// is cheap. The transaction must not be written to during the iteration.
func (t *Txn) Tokens() iter.Seq[*pb.JoinToken] { return t.tokens.recordsWithPrefix(nil) }

// TokensExpiredBefore returns the IDs of up to limit join tokens that expired before ms.
func (t *Txn) TokensExpiredBefore(ms int64, limit int) []string {
	return t.tokens.matchingKeys(nil, limit, func(k *pb.JoinToken) bool { return k.ExpiresMs < ms })
}

// DeleteToken deletes a join token.
func (t *Txn) DeleteToken(id string) { t.tokens.removeRecord([]byte(id)) }

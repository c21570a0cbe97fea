package jobinput

import (
	"context"

	pb "llmos/proto/llmos/v1"
)

// SecretPrefix precedes the name of a secret in a ResolveInput request. The response then has one
// build input, which identifies the secret's version. No artifact's name has this prefix.
const SecretPrefix = "secret:"

// ResolveName returns what req means for the caller.
func (r *Resolver) ResolveName(ctx context.Context, req *pb.ResolveInputRequest) (*pb.ResolveInputResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, r.Timeout)
	defer cancel()
	return r.API.ResolveInput(ctx, req)
}

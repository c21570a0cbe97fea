package auth

import "context"

type deferredDecodeKey struct{}

// WithDeferredDecode returns a context for an in-process call whose request is still empty. The
// server calls decode to fill in the request after it has authorized the caller. A caller without
// the permission therefore cannot make the server parse an expensive request.
func WithDeferredDecode(ctx context.Context, decode func() error) context.Context {
	return context.WithValue(ctx, deferredDecodeKey{}, decode)
}

// RunDeferredDecode calls the function that WithDeferredDecode stored in ctx, if there is one.
func RunDeferredDecode(ctx context.Context) error {
	if decode, ok := ctx.Value(deferredDecodeKey{}).(func() error); ok {
		return decode()
	}
	return nil
}

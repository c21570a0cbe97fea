package client

import (
	"slices"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"llmos/proto/compat"
)

// WithNotices sets a function that receives the server's notices about unary calls. For example, a
// notice reports that a job name selected another user's job. handle may be called concurrently.
func WithNotices(handle func(text string)) Option {
	return func(t *options) { t.handleNotice = handle }
}

// DiscardNotices returns an option for a call whose notices do not concern the user.
func DiscardNotices() grpc.CallOption { return discardNotices{} }

type discardNotices struct{ grpc.EmptyCallOption }

// withNotices runs call, and passes the notices in the call's trailer to the handler.
func (c *Client) withNotices(opts []grpc.CallOption, call func(...grpc.CallOption) error) error {
	if c.opts.handleNotice == nil || slices.Contains(opts, DiscardNotices()) {
		return call(opts...)
	}
	var trailer metadata.MD
	err := call(append(slices.Clip(opts), grpc.Trailer(&trailer))...)
	for _, text := range trailer.Get(compat.NoticeMetadataKey) {
		c.opts.handleNotice(text)
	}
	return err
}

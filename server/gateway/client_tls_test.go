package gateway

import (
	"bytes"
	"crypto/tls"
	"testing"

	pb "llmos/proto/llmos/v1"
	"llmos/server/gateway/http1"
	"llmos/server/gateway/routes"
)

func TestOnlyKeysOfOlderJobsMayUsePlainHTTP(t *testing.T) {
	newKey := func(fill byte) (string, *pb.AccessKey) {
		return routes.NewAccessKey(bytes.Repeat([]byte{fill}, routes.KeyIDBytes+routes.KeySecretBytes))
	}
	oldText, oldKey := newKey(1)
	newText, key := newKey(2)
	r := startTestGateway(t)
	r.routes.Keys, r.routes.PlainHttpKeys = []*pb.AccessKey{oldKey, key}, []string{oldKey.Id}
	r.publishRoutes()
	g := &Gateway{tlsConfig: &tls.Config{}}
	g.table.Store(r.table.Load())
	for _, c := range []struct {
		keys []string
		want bool
	}{{[]string{oldText}, true}, {[]string{newText}, false}, {[]string{newText, oldText}, false}, {nil, false}} {
		remote := &clientConn{g: g}
		for _, text := range c.keys {
			remote.req.Fields = append(remote.req.Fields, http1.Field{Kind: http1.FieldAuthorization, Value: []byte("Bearer " + text)})
		}
		if err := remote.checkEncrypted(); (err == nil) != c.want {
			t.Errorf("checkEncrypted() with the keys %q returned %v, want acceptance: %v", c.keys, err, c.want)
		}
	}
}

package llmosv1_test

import (
	"reflect"
	"testing"

	pb "llmos/proto/llmos/v1"
)

// Callers that use the former name pass a *Routes where the API has a *ServiceRoutes. That requires
// an alias; a defined type with the same fields is not enough.
func TestDeprecatedRoutesTypeIsAliasOfServiceRoutes(t *testing.T) {
	if got, want := reflect.TypeFor[pb.Routes](), reflect.TypeFor[pb.ServiceRoutes](); got != want {
		t.Errorf("Routes is the type %v, want %v", got, want)
	}
}

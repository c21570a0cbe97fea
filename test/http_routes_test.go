package test

import (
	"maps"
	"slices"
	"testing"

	"google.golang.org/genproto/googleapis/api/annotations"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	pb "llmos/proto/llmos/v1"
)

// rpcsWithoutRoute gives the reason why a user-facing RPC has no HTTP annotation.
var rpcsWithoutRoute = map[protoreflect.Name]string{
	"Exec":           "server/web serves this bidirectional stream over a WebSocket",
	"Forward":        "the RPC is a bidirectional TCP tunnel",
	"SendContent":    "the RPC is a bidirectional stream of chunks; HTTP clients import content from a URL",
	"ReadContent":    "the RPC streams encoded chunks; server/web serves output files",
	"WatchRoutes":    "only gateways call the RPC, and the response holds the engines' keys",
	"ConnectReplica": "only gateways call the RPC",
	"ReportTraffic":  "only gateways call the RPC",

	"IssueGatewayCertificate": "only gateways call the RPC",

	"Backup":         "a backup holds the encrypted secrets",
	"GetRecoveryKey": "the key decrypts the secrets in a backup",
	"Resume":         "the RPC is a step of disaster recovery, which needs the CLI",
	"ListKeys":       "the RPC reports the progress of RotateKey",
	"RotateKey":      "a rotation can replace the CA, and only the CLI updates the CAs that it trusts",
	"TakeProfile":    "the RPC streams binary profiles for debugging llmos itself",
	"Join":           "the RPC issues a certificate; HTTP clients send a bearer token",
	"Renew":          "the RPC issues a certificate; HTTP clients send a bearer token",
	"RenewLapsed":    "the RPC issues a certificate; HTTP clients send a bearer token",
	"Login":          "browsers sign in through /session/sso",
	"GetProvider":    "browsers sign in through /session/sso",
}

// sensitiveResponseFields gives the reason why the response type of a route may have a sensitive field.
var sensitiveResponseFields = map[protoreflect.FullName]string{
	"llmos.v1.RoleSpec.env":                       "only callers who may exec in the job receive the field",
	"llmos.v1.Job.sealed_payload":                 "the handlers clear the field",
	"llmos.v1.AccessKey.secret_sha256":            "the handlers clear the field",
	"llmos.v1.Destination.sealed":                 "the handler clears the field",
	"llmos.v1.SMTPServer.sealed_password":         "the handler clears the field",
	"llmos.v1.BuildInput.digest":                  "the field is the digest of a file of the project",
	"llmos.v1.AddDestinationResponse.signing_key": "the call generates the key, and returns the key once",
}

func allRPCs() (methods []protoreflect.MethodDescriptor) {
	protoregistry.GlobalFiles.RangeFilesByPackage("llmos.v1", func(file protoreflect.FileDescriptor) bool {
		for i := range file.Services().Len() {
			service := file.Services().Get(i)
			for k := range service.Methods().Len() {
				methods = append(methods, service.Methods().Get(k))
			}
		}
		return true
	})
	return methods
}

func hasRoute(m protoreflect.MethodDescriptor) bool {
	return proto.HasExtension(m.Options(), annotations.E_Http)
}

func TestEveryUserFacingRPCHasHTTPRoute(t *testing.T) {
	userFacing := []pb.MethodAccess_Callers{pb.MethodAccess_USERS, pb.MethodAccess_ALL_MEMBERS, pb.MethodAccess_PUBLIC}
	unused := maps.Clone(rpcsWithoutRoute)
	for _, m := range allRPCs() {
		policy := proto.GetExtension(m.Options(), pb.E_Access).(*pb.MethodAccess)
		if hasRoute(m) || !slices.Contains(userFacing, policy.GetCallers()) {
			continue
		}
		if rpcsWithoutRoute[m.Name()] == "" {
			t.Errorf("%s has no HTTP route; add a google.api.http option, or add a reason to rpcsWithoutRoute", m.FullName())
		}
		delete(unused, m.Name())
	}
	for name := range unused {
		t.Errorf("rpcsWithoutRoute lists %s, which needs no exception; remove the entry", name)
	}
}

func TestNoRouteHasSecretInResponseType(t *testing.T) {
	visited := map[protoreflect.FullName]bool{}
	var visit func(rpc protoreflect.Name, m protoreflect.MessageDescriptor)
	visit = func(rpc protoreflect.Name, m protoreflect.MessageDescriptor) {
		if m == nil || visited[m.FullName()] {
			return
		}
		visited[m.FullName()] = true
		for i := range m.Fields().Len() {
			field := m.Fields().Get(i)
			if proto.HasExtension(field.Options(), pb.E_Sensitive) && sensitiveResponseFields[field.FullName()] == "" {
				t.Errorf("the route of %s can return the sensitive field %s", rpc, field.FullName())
			}
			visit(rpc, field.Message())
		}
	}
	for _, m := range allRPCs() {
		if hasRoute(m) {
			visit(m.Name(), m.Output())
		}
	}
}

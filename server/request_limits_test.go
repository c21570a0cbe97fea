package server

import (
	"bytes"
	"crypto/sha256"
	"os"
	"path/filepath"
	"strconv"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/reflect/protoreflect"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/requestfields"
	"llmos/transport"
)

const maxAuditBytesPerRejection = 2000

// dialCallers returns connections of a viewer, a member, an administrator and an agent, in that order.
func dialCallers(t *testing.T, s *Server) (conns []*grpc.ClientConn) {
	changeAccess := func(change *pb.ChangeAccess) {
		mustPropose(t, s, &pb.Command{Op: &pb.Command_ChangeAccess{ChangeAccess: change}})
	}
	dial := func(role pb.MemberRole, id string) *grpc.ClientConn {
		creds, err := s.dir.keys.NewMemberCredentials(transport.Identity{ClusterID: s.ClusterID(), Role: role, MemberID: id}, nil, time.Hour, s.Now())
		if err != nil {
			t.Fatal(err)
		}
		conn, err := transport.NewGRPCClient(s.Addr(), creds, pb.MemberRole_MEMBER_ROLE_SERVER)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = conn.Close() })
		return conn
	}
	const user = pb.MemberRole_MEMBER_ROLE_USER
	for i, role := range []pb.AccessRole{pb.AccessRole_ACCESS_ROLE_VIEWER, pb.AccessRole_ACCESS_ROLE_MEMBER, pb.AccessRole_ACCESS_ROLE_ADMIN} {
		name := "user" + strconv.Itoa(i)
		secret := sha256.Sum256([]byte(name))
		token := &pb.JoinToken{Id: "t-" + name, SecretSha256: secret[:], Role: user, ExpiresMs: s.Now().Add(time.Hour).UnixMilli()}
		changeAccess(&pb.ChangeAccess{Change: &pb.ChangeAccess_Admit{Admit: &pb.AdmitPerson{Name: name, Role: role, Queue: "/", Token: token}}})
		consume := &pb.ConsumeToken{Id: token.Id, SecretSha256: secret[:], Role: user, MemberId: "u-" + name}
		mustPropose(t, s, &pb.Command{Op: &pb.Command_ConsumeToken{ConsumeToken: consume}})
		conns = append(conns, dial(user, consume.MemberId))
	}
	changeAccess(&pb.ChangeAccess{Change: &pb.ChangeAccess_Close{Close: true}})
	return append(conns, dial(pb.MemberRole_MEMBER_ROLE_AGENT, "n-1"))
}

func mustPropose(t *testing.T, s *Server, c *pb.Command) {
	t.Helper()
	if result, err := s.Propose(t.Context(), c); err != nil || result[0].GetFault() != nil {
		t.Fatalf("Propose(%v) = %v, %v", c, result, err)
	}
}

// auditBytes returns the size of the audit log, without the counts of denied calls. The log writes those once a
// minute, and only the search for the least privileged caller causes them.
func auditBytes(t *testing.T, s *Server) (total int) {
	s.audit.Flush()
	files, err := filepath.Glob(filepath.Join(s.dir.Path("audit"), "*"))
	if err != nil || len(files) == 0 {
		t.Fatalf("the audit log has no files (error: %v)", err)
	}
	for _, name := range files {
		text, _ := os.ReadFile(name) // the log may have rotated the file
		for line := range bytes.Lines(text) {
			if !bytes.Contains(line, []byte(`"times":`)) {
				total += len(line)
			}
		}
	}
	return total
}

// forEachLimit calls check for each limit of each request that a server accepts, with a connection of the least
// privileged caller who may send the request. It omits the named services.
func forEachLimit(t *testing.T, check func(*testing.T, *Server, requestfields.Call, requestfields.Limit), omitted ...string) {
	if testing.Short() {
		t.Skip("sends several hundred large requests")
	}
	s := startSingleServer(t)
	callers := dialCallers(t, s)
	served := s.grpc.GetServiceInfo()
	for _, name := range omitted {
		delete(served, name)
	}
	visited := map[protoreflect.FullName]bool{}
	for _, method := range requestfields.Methods() {
		if _, isServed := served[string(method.Parent().FullName())]; !isServed {
			continue
		}
		delete(visited, method.Input().FullName())
		limits := requestfields.Limits(method.Input(), visited)
		if len(limits) == 0 {
			continue
		}
		t.Run(string(method.Name()), func(t *testing.T) {
			call := requestfields.Call{Method: method, Request: requestfields.NewMessage(method.Input())}
			for _, call.Conn = range callers {
				if fault.Kind(call.Send(t.Context())) != pb.ErrorKind_ERROR_KIND_DENIED {
					break
				}
			}
			for _, limit := range limits {
				if limit.Max < transport.MaxMessageBytes { // gRPC itself rejects a larger message
					call.Request = requestfields.NewMessage(method.Input())
					check(t, s, call, limit)
				}
			}
		})
	}
}

func TestEveryFieldBeyondItsLimit(t *testing.T) {
	forEachLimit(t, func(t *testing.T, s *Server, call requestfields.Call, limit requestfields.Limit) {
		before := auditBytes(t, s)
		call.CheckBeyondLimit(t, limit)
		if added := auditBytes(t, s) - before; added >= maxAuditBytesPerRejection {
			t.Errorf("beyond the limit of %s, the call added %d bytes to the audit log", limit, added)
		}
	})
}

// TestEveryFieldAtItsLimit omits the services that package api tests with more realistic requests.
func TestEveryFieldAtItsLimit(t *testing.T) {
	check := func(t *testing.T, _ *Server, call requestfields.Call, limit requestfields.Limit) {
		call.CheckAtLimit(t, limit)
	}
	forEachLimit(t, check, "llmos.v1.ClusterService", "llmos.v1.AccessService")
}

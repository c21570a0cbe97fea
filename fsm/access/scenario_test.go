package access

import (
	"cmp"
	"crypto/sha256"
	"flag"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

var rewrite = flag.Bool("rewrite", false, "write the actual output into testdata; commit it only when you understand every change")

// TestAccessControlMatchesScenarioFiles runs the scripts in testdata/*.txt. Each block of a script
// has command lines, a line of dashes and the expected output. The output of a change lists who
// gains or loses access. A rejected change must leave the state unchanged. Run the test with
// -rewrite to update the expected output.
func TestAccessControlMatchesScenarioFiles(t *testing.T) {
	files, err := filepath.Glob("testdata/*.txt")
	if err != nil || len(files) == 0 {
		t.Fatalf("Glob(testdata/*.txt) found no scenario files (error: %v), want at least one", err)
	}
	for _, file := range files {
		t.Run(filepath.Base(file), func(t *testing.T) {
			src, err := os.ReadFile(file)
			if err != nil {
				t.Fatal(err)
			}
			script := &accessScenario{t: t, now: state.New(), ms: 1000, policy: &pb.AccessPolicy{}}
			blocks := strings.Split(strings.TrimRight(string(src), "\n"), "\n\n")
			for i, block := range blocks {
				ask, want, asked := strings.Cut(block, "\n----")
				if !asked {
					if !strings.HasPrefix(block, "#") {
						t.Errorf("scenario block has no ---- line, want commands followed by their expected output:\n%s", block)
					}
					continue
				}
				want = strings.TrimPrefix(want, "\n")
				answer := ""
				for _, line := range strings.Split(ask, "\n") {
					answer += script.runScenarioLine(strings.Fields(line))
				}
				answer = strings.TrimRight(answer, "\n")
				if !*rewrite && answer != want {
					t.Errorf("scenario commands:\n%s\ngot output:\n%s\nwant output:\n%s", ask, answer, want)
				}
				blocks[i] = ask + "\n----\n" + answer
			}
			if *rewrite {
				if err := os.WriteFile(file, []byte(strings.Join(blocks, "\n\n")+"\n"), 0o644); err != nil {
					t.Fatal(err)
				}
			}
		})
	}
}

type accessScenario struct {
	t      *testing.T
	now    *state.State
	ms     int64
	asker  string
	policy *pb.AccessPolicy // the policy that the script is building
}

// runScenarioLine executes one script line, which has a command name, arguments, and options such as
// queue=vision.
func (t *accessScenario) runScenarioLine(fields []string) (output string) {
	set := map[string]string{}
	var w []string
	for _, f := range fields {
		if name, value, ok := strings.Cut(f, "="); ok {
			set[name] = value
		} else {
			w = append(w, f)
		}
	}
	w = append(w, "", "", "", "")
	switch w[0] {
	case "at":
		t.ms = parseNumber(w[1])
	case "as":
		t.asker = strings.TrimPrefix(w[1], "server")
	case "grant":
		t.policy.Grants = append(t.policy.Grants, &pb.AccessGrant{To: splitList(w[1]), Role: parseRoleName(w[2]), Queue: w[3]})
	case "test":
		t.policy.Tests = append(t.policy.Tests, &pb.AccessTest{Who: w[1], May: splitList(set["may"]), MayNot: splitList(set["may_not"]), Queue: set["queue"]})
	case "provider":
		t.policy.Provider = &pb.IdentityProvider{Issuer: w[1], ClientId: set["client"], ClientSecret: set["secret"], Scopes: splitList(set["scopes"])}
	case "doubts":
		return cmp.Or(strings.Join(PolicyWarnings(t.now), "\n"), "none") + "\n"
	case "can":
		return t.formatPermissionDecision(w[1], actionByName(w[2]), w[3], set["owner"])
	case "queue":
		return t.applyInTxn(func(x *state.Txn) *pb.Fault { x.PutQueue(&pb.Queue{Name: w[1]}); return nil })
	case "token", "login":
		secret := sha256.Sum256([]byte(set["secret"]))
		return t.applyInTxn(func(x *state.Txn) *pb.Fault {
			if w[0] == "token" {
				return CreateToken(x, &pb.JoinToken{Id: w[1], SecretSha256: secret[:], Role: pb.MemberRole_MEMBER_ROLE_USER, ExpiresMs: parseNumber(set["expires"])})
			}
			return ConsumeToken(x, &pb.ConsumeToken{Id: w[1], SecretSha256: secret[:], Role: pb.MemberRole_MEMBER_ROLE_USER, MemberId: w[2]}, true)
		})
	default:
		return t.runChangeCommand(w, set)
	}
	return ""
}

func (t *accessScenario) runChangeCommand(w []string, set map[string]string) (output string) {
	c := &pb.ChangeAccess{User: t.asker, GiveUpAdmin: set["give_up"] != ""}
	switch w[0] {
	case "meet":
		c.User, c.Change = "", &pb.ChangeAccess_Meet{Meet: w[1]}
	case "role":
		c.Change = &pb.ChangeAccess_Role{Role: &pb.SetRole{Person: w[1], Role: parseRoleName(w[2]), Queue: w[3], Name: set["name"]}}
	case "admit":
		secret := sha256.Sum256([]byte(set["secret"]))
		c.Change = &pb.ChangeAccess_Admit{Admit: &pb.AdmitPerson{Name: w[1], Role: parseRoleName(w[2]), Queue: w[3], Token: &pb.JoinToken{
			Id: set["token"], SecretSha256: secret[:], Role: pb.MemberRole_MEMBER_ROLE_USER, ExpiresMs: parseNumber(set["expires"])}}}
	case "enter":
		c.User, c.Change = "", &pb.ChangeAccess_Enter{Enter: &pb.EnterByProvider{Subject: QualifiedSubject(set["issuer"], w[1]), Name: strings.ReplaceAll(set["name"], "_", " "),
			Groups: splitList(set["groups"]), MemberId: w[2], ExpiresMs: parseNumber(set["expires"])}}
	case "revoke":
		c.Change = &pb.ChangeAccess_Revoke{Revoke: w[1]}
	case "close":
		c.Change = &pb.ChangeAccess_Close{Close: true}
	case "apply":
		c.Change = &pb.ChangeAccess_Policy{Policy: t.policy}
		t.policy = &pb.AccessPolicy{}
	default:
		t.t.Fatalf("the access scenario uses the unknown command %q", w[0])
	}
	return t.applyInTxn(func(x *state.Txn) *pb.Fault { return ApplyChange(x, c) })
}

func (t *accessScenario) applyInTxn(action func(*state.Txn) *pb.Fault) (output string) {
	x := state.Begin(t.now, t.now.Index()+1, t.ms)
	if f := action(x); f != nil {
		return formatAccessFault(f)
	}
	before := t.now
	t.now = x.Commit()
	if err := state.CheckInvariants(t.now); err != nil && strings.Contains(err.Error(), "I28") {
		t.t.Error(err)
	}
	if changes := DescribeChanges(NewTable(before), NewTable(t.now)); len(changes) > 0 {
		return strings.Join(changes, "\n") + "\n"
	}
	return "ok\n"
}

func (t *accessScenario) formatPermissionDecision(member string, action *Action, queue, owner string) string {
	now := NewTable(t.now)
	user, f := now.Authenticate(member, t.ms)
	if f != nil {
		return formatAccessFault(f)
	}
	if !Allow(user, action, queue, owner) {
		return formatAccessFault(now.DeniedError(user, action, queue))
	}
	return "yes\n"
}

func formatAccessFault(f *pb.Fault) string {
	out := strings.TrimPrefix(f.Kind.String(), "ERROR_KIND_") + " "
	if f.Field != "" {
		out += f.Field + ": "
	}
	if out += f.Message; f.Hint != "" {
		out += " (" + f.Hint + ")"
	}
	return out + "\n"
}

func splitList(text string) []string {
	if text == "" || text == "nobody" {
		return nil
	}
	return strings.Split(text, ",")
}

func parseRoleName(word string) pb.AccessRole { r, _ := ParseRole(word); return r }

func parseNumber(text string) int64 { n, _ := strconv.ParseInt(text, 10, 64); return n }

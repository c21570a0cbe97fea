package state

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"

	pb "llmos/proto/llmos/v1"
)

// TestEveryLegacyMessageMappingMatchesCurrentMessage fails if stored text was reworded without
// updating its key in releasedWording. Older state versions would then store the new wording.
func TestEveryLegacyMessageMappingMatchesCurrentMessage(t *testing.T) {
	literals := map[string]bool{}
	err := filepath.WalkDir("..", func(path string, _ fs.DirEntry, err error) error {
		if err != nil || filepath.Ext(path) != ".go" || strings.HasSuffix(path, "_test.go") || filepath.Base(path) == "released_wording.go" {
			return err
		}
		file, err := parser.ParseFile(token.NewFileSet(), path, nil, parser.SkipObjectResolution)
		if err != nil {
			return err
		}
		for node := range ast.Preorder(file) {
			if literal, ok := node.(*ast.BasicLit); ok && literal.Kind == token.STRING {
				text, err := strconv.Unquote(literal.Value)
				if err != nil {
					return err
				}
				literals[text] = true
			}
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	for current := range releasedWording {
		if !literals[current] {
			t.Errorf("releasedWording key %q is not a string literal in fsm, want every key to match a current message", current)
		}
	}
}

// TestLegacyMessageFormatsTakeSameArgumentsAsCurrentOnes formats each released format with the
// arguments of its key.
func TestLegacyMessageFormatsTakeSameArgumentsAsCurrentOnes(t *testing.T) {
	verb := regexp.MustCompile(`%[^a-z]*[a-z]`)
	for current, released := range releasedWording {
		var args []any
		for _, v := range verb.FindAllString(current, -1) {
			if strings.HasSuffix(v, "d") {
				args = append(args, 1)
			} else {
				args = append(args, "text")
			}
		}
		for _, format := range []string{current, released} {
			if got := fmt.Sprintf(format, args...); strings.Contains(got, "%!") {
				t.Errorf("released format %q does not accept the arguments of %q: Sprintf() = %q, want no formatting error",
					format, current, got)
			}
		}
	}
}

func TestStoredMessageWordingDependsOnStateVersion(t *testing.T) {
	const released, current = "rank 0: exit 1 by u-1", "rank 0 exited with code 1 by ann"
	for version, want := range map[uint32]string{0: released, 6: released, 7: current} {
		txn := Begin(New(), 1, 1)
		if version > 0 {
			txn.PutCluster(&pb.ClusterMeta{StateVersion: version})
		}
		txn.PutUser(&pb.Person{Id: "u-1", Name: "ann"})
		if got := txn.Textf("rank %d exited with code %d", 0, 1) + txn.ByUserSuffix("u-1"); got != want {
			t.Errorf("Textf() with ByUserSuffix() at state version %d = %q, want %q", version, got, want)
		}
	}
}

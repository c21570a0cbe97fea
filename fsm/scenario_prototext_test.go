package fsm

import (
	"fmt"

	"google.golang.org/protobuf/encoding/prototext"

	pb "llmos/proto/llmos/v1"
)

// The script line `command TEXT` applies a Command in the protobuf text format. Use the line for
// fields that no other script line sets.
func init() {
	commandBuilders["command"] = func(_ *scenario, w scriptLine) *pb.Command {
		c := &pb.Command{}
		if err := prototext.Unmarshal([]byte(w.rest), c); err != nil {
			panic(fmt.Sprintf("%q is not a command in the protobuf text format: %v", w.rest, err))
		}
		return c
	}
}

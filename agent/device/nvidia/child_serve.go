package nvidia

import (
	"errors"
	"fmt"
	"io"
	"os"
)

// serveChild is the NVML child's main loop. It serves requests until the agent closes the pipe and
// returns the process exit code.
func serveChild(in io.Reader, out io.Writer, reply func(childRequest) childResponse) int {
	for {
		var q childRequest
		if err := readFrame(in, &q); err != nil {
			if errors.Is(err, io.EOF) {
				return 0
			}
			fmt.Fprintf(os.Stderr, "nvml-probe: cannot read the request: %v\n", err)
			return 1
		}
		a := reply(q)
		a.ID = q.ID
		if err := writeFrame(out, a); err != nil {
			fmt.Fprintf(os.Stderr, "nvml-probe: cannot write the response: %v\n", err)
			return 1
		}
	}
}

package cli

import (
	"os"
	"time"

	"golang.org/x/sys/unix"
)

// interruptDeliveryTime is how long the process waits for its own SIGINT, which any thread may
// receive.
const interruptDeliveryTime = 100 * time.Millisecond

func prepareProcess() {}

// raiseInterrupt sends SIGINT to this process. It returns only if the process started with SIGINT
// ignored.
func raiseInterrupt() {
	_ = unix.Kill(os.Getpid(), unix.SIGINT)
	time.Sleep(interruptDeliveryTime)
}

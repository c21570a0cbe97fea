package serve

import (
	"net/http"
	"os"
	"path/filepath"
	"syscall"
)

const (
	activateFaultsFile = "outbreak" // file in the fault directory that activates the faults
	poisonUser         = "poison"   // value of a request's user field that crashes the "frail" replica
)

// engineFault is a fault of a countingEngine that the health check does not reveal. The zero value
// means no fault.
type engineFault struct{ dir, name string }

// claimFault claims the first fault that no live replica holds, so a replacement replica inherits
// the fault of its predecessor.
func claimFault(dir string) (engineFault, error) {
	if dir == "" {
		return engineFault{}, nil
	}
	for _, name := range []string{"hangs", "fails", "frail"} {
		fd, err := syscall.Open(filepath.Join(dir, name), syscall.O_CREAT|syscall.O_RDWR, 0o666)
		if err != nil {
			return engineFault{}, err
		}
		if syscall.Flock(fd, syscall.LOCK_EX|syscall.LOCK_NB) == nil {
			return engineFault{dir, name}, nil
		}
		_ = syscall.Close(fd)
	}
	return engineFault{}, nil
}

// trigger applies the fault to a request and reports whether it did. It creates a marker file to
// show that the fault occurred.
func (f engineFault) trigger(w http.ResponseWriter, r *http.Request, request chatRequest) bool {
	if f.name == "" || f.name == "frail" && request.User != poisonUser {
		return false
	}
	if _, err := os.Stat(filepath.Join(f.dir, activateFaultsFile)); err != nil {
		return false
	}
	_ = os.WriteFile(filepath.Join(f.dir, f.name+".struck"), nil, 0o666) // on error, the test fails because the marker is missing
	switch f.name {
	case "hangs":
		<-r.Context().Done()
	case "fails":
		http.Error(w, `{"error":{"message":"the engine is dead"}}`, http.StatusInternalServerError)
	default:
		os.Exit(1)
	}
	return true
}

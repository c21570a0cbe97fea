package fsm

import (
	"cmp"

	"llmos/fsm/state"
)

func init() {
	queries["filesnotice"] = func(s *state.State, w scriptLine) string {
		return cmp.Or(s.Job(w.arg(0)).FilesNotice, "no notice") + "\n"
	}
}

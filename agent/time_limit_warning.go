package agent

import (
	"os"
	"path/filepath"
	"strconv"

	"llmos/agent/exec"
	"llmos/agent/reconcile"
	"llmos/proto/taskconventions"
)

// warningFile, in a task's directory, holds the time of the last warning that the task received.
const warningFile = "warned"

// sendTimeLimitWarnings signals the running tasks whose assignments carry a new warning.
func (sup *supervisor) sendTimeLimitWarnings() {
	for id, t := range sup.tasks {
		a := sup.desired[id]
		if a.GetWarningAtMs() == 0 || a.WarningAtMs == t.warnedAtMS || t.phase != reconcile.Running {
			continue
		}
		t.warnedAtMS = a.WarningAtMs
		dir, at := sup.site.TaskDir(id), strconv.FormatInt(a.WarningAtMs, 10)
		sup.work.Go(func() {
			path := filepath.Join(dir, warningFile)
			if last, _ := os.ReadFile(path); string(last) == at { // sent by the previous agent process
				return
			}
			_, err := exec.SignalTask(dir, taskconventions.ParseSignal(a.WarningSignal), false)
			if err == nil {
				err = os.WriteFile(path, []byte(at), 0o600)
			}
			if err != nil {
				sup.log.Warn("failed to send or record the time limit warning", "task", id, "error", err)
			}
		})
	}
}

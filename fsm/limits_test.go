package fsm

import (
	"testing"

	"llmos/fsm/state"
	"llmos/proto/limits"
)

// TestValidationLimitsNeverChange pins the limits that commands are validated against. Servers of
// different versions apply the same log, so their states would diverge if one accepted a command
// that another rejected.
func TestValidationLimitsNeverChange(t *testing.T) {
	for _, b := range []struct {
		name      string
		is, never int64
	}{
		{"rolesMax", maxRoles, 64}, {"tasksMax", maxTasks, 4096}, {"portsMax", maxPorts, 64}, {"specBytesMax", maxSpecBytes, 1 << 20},
		{"priorityMax", maxPriority, 100}, {"retriesMax", maxRetries, 1000}, {"devicesMax", maxDevices, 1024}, {"textBytesMax", maxTextBytes, 1024},
		{"replicasMax", maxReplicas, 10_000}, {"servedModelsMax", maxServedModels, 64}, {"probeWordsMax", maxProbeArgs, 64},
		{"probeCountMax", maxProbeThreshold, 1_000_000}, {"dependenciesMax", maxDependencies, 64}, {"arrayCopiesMax", maxArraySize, 10_000},
		{"scheduleBytesMax", maxScheduleBytes, 256}, {"modelsMax", maxGPUModels, 64}, {"namesNearMax", maxAffinityNames, 64},
		{"exprNodesMax", maxExprNodes, 256}, {"exprDepthMax", maxExprDepth, 16}, {"inputsMax", maxInputs, 64}, {"outputsMax", maxOutputs, 16},
		{"queuesMax", maxQueues, 1000}, {"queueDepthMax", limits.QueueDepth, 8}, {"queueWeightMax", maxQueueWeight, 10_000},
		{"queueLimitsMax", maxQueueLimits, 32}, {"reservedNodesMax", maxReservedNodes, 10_000}, {"reservationSpanMax", maxReservationDurationMS, 31_622_400_000},
		{"checkpointsKeptMax", maxCheckpointsKept, 100}, {"state.IDBytesMax", state.MaxIDBytes, 128},
	} {
		if b.is != b.never {
			t.Errorf("limit %s = %d, want %d, because changing a validation limit changes how old logs replay", b.name, b.is, b.never)
		}
	}
}

package xid

// Recovery is the recovery action that the NVIDIA driver reports for a GPU. The zero value means
// that the driver reported no recovery action.
type Recovery uint32

// The recovery actions, in the order of NVML's nvmlDeviceGpuRecoveryAction_t.
const (
	RecoveryUnknown       Recovery = iota
	RecoveryNone                   // the GPU needs no recovery
	RecoveryReset                  // the GPU must be reset
	RecoveryReboot                 // the host must be rebooted
	RecoveryDrainP2P               // all peer-to-peer traffic of the GPU must stop
	RecoveryDrainAndReset          // running work can finish, and then the GPU must be reset
	RecoveryIMEXDomain             // the IMEX domain must be recovered
	RecoveryBusReset               // the GPU's PCIe bus must be reset
	RecoverySystemReboot           // the system must be rebooted
)

var actionByRecovery = map[Recovery]Action{
	RecoveryNone:          ActionIgnore,
	RecoveryReset:         ActionNeedsReset,
	RecoveryReboot:        ActionDrainNode,
	RecoveryDrainP2P:      ActionNeedsReset,
	RecoveryDrainAndReset: ActionDrainDevice,
	RecoveryIMEXDomain:    ActionDrainDevice,
	RecoveryBusReset:      ActionNeedsReset,
	RecoverySystemReboot:  ActionDrainNode,
}

// FollowsRecovery reports whether the action for an XID code depends on the GPU's recovery action.
// Each NVLink code from 144 to 150 covers both harmless and fatal errors, and NVML reports only the
// code. Code 154 reports that the recovery action has changed.
func FollowsRecovery(code uint32) bool { return code >= 144 && code <= 150 || code == 154 }

// Resolve returns the entry for an error that occurred while the GPU had the given recovery action.
// An operator's override takes precedence over the recovery action.
func (t Table) Resolve(code uint32, recovery Recovery) Entry {
	x := t.Lookup(code)
	if action, known := actionByRecovery[recovery]; known && FollowsRecovery(code) && !x.Overridden {
		x.Action = action
	}
	return x
}

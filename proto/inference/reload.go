package inference

import (
	"strconv"

	pb "llmos/proto/llmos/v1"
)

// Reload describes how a running engine loads other weights.
type Reload struct {
	Env          []string // NAME=VALUE entries that enable the endpoints
	AdminKeyFlag string   // sets a key that the endpoints need instead of the engine's API key
	// Calls returns the POST requests that load the weights in dir, in order. The engine holds other
	// requests from the first call to the last.
	Calls func(dir string, version int64) []Call
}

// Call is a POST request with a JSON body.
type Call struct {
	Path  string
	Body  map[string]any
	Loads bool // an error status means that the engine cannot use the weights
}

var vllmReload = &Reload{
	Env: []string{"VLLM_SERVER_DEV_MODE=1"},
	Calls: func(dir string, version int64) []Call {
		return []Call{
			{Path: "/pause?mode=keep"},
			{Path: "/collective_rpc", Body: map[string]any{"method": "reload_weights", "kwargs": map[string]any{"weights_path": dir}}, Loads: true},
			{Path: "/update_weight_version", Body: map[string]any{"new_version": strconv.FormatInt(version, 10)}},
			{Path: "/resume"},
		}
	},
}

var sglangReload = &Reload{
	AdminKeyFlag: "--admin-api-key",
	Calls: func(dir string, version int64) []Call {
		return []Call{
			{Path: "/pause_generation", Body: map[string]any{"mode": "retract"}},
			{Path: "/update_weights_from_disk", Body: map[string]any{"model_path": dir, "weight_version": strconv.FormatInt(version, 10)}, Loads: true},
			{Path: "/continue_generation"},
		}
	},
}

// ReloadFor returns how the replicas of a service load other weights, or nil if they cannot.
func ReloadFor(service *pb.ServiceSpec) *Reload {
	path := service.GetWeights().GetReloadPath()
	if path == "" {
		return ByName(service.GetEngine()).Reload
	}
	return &Reload{Calls: func(dir string, version int64) []Call {
		return []Call{{Path: path, Body: map[string]any{"path": dir, "version": version}, Loads: true}}
	}}
}

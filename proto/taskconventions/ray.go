package taskconventions

// Names of the ports that every task of a Ray job allocates. Ray's defaults for most of these ports
// are fixed, so two Ray nodes on one host would collide. Ray lets the kernel select its other ports.
const (
	RayPort                  = "ray" // the head's Global Control Service (GCS)
	RayClientPort            = "ray-client"
	RayDashboardPort         = "ray-dashboard"
	RayDashboardMetricsPort  = "ray-dashboard-metrics"
	RayAutoscalerMetricsPort = "ray-autoscaler-metrics"
	RayNodePort              = "ray-node"  // the raylet, which is Ray's daemon on each node
	RayAgentPort             = "ray-agent" // the dashboard agent, which starts submitted Ray jobs
)

// RayPorts returns the names of the ports that every task of a Ray job allocates.
func RayPorts() []string {
	return []string{RayPort, RayClientPort, RayDashboardPort, RayDashboardMetricsPort, RayAutoscalerMetricsPort, RayNodePort, RayAgentPort}
}

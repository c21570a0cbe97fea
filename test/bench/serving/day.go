package main

import (
	"fmt"

	"llmos/cmd/llmos/plot"
	pb "llmos/proto/llmos/v1"
)

// service configures one simulated day of a service.
type service struct {
	loadMultiple int       // load as a multiple of the trace
	fixed        []int     // replica counts of the fixed-size fleets
	targets      []float64 // target concurrent requests per replica for the autoscaled fleets
}

// services includes a large service because a fleet of eight replicas can scale only in steps of
// 12.5%.
var services = []service{
	{loadMultiple: loadMultiple, fixed: []int{7, 8}, targets: []float64{16, 26, 30}},
	{loadMultiple: 4 * loadMultiple, fixed: []int{26, 27}, targets: []float64{36, 38}},
}

// compareAutoscaling compares fixed-size fleets with autoscaled fleets over one day.
func (b *bench) compareAutoscaling() error {
	days := map[string][]dayResult{}
	for _, s := range services {
		figures, lines := s.simulateDay(b)
		days[fmt.Sprintf("%d_times_the_trace", s.loadMultiple)] = figures
		if b.out == "" {
			continue
		}
		title := fmt.Sprintf("Replicas that hold devices during a day, with %d times the trace's users", s.loadMultiple)
		if err := plot.WriteStepChart(title, "replicas", lines, b.chartPath(fmt.Sprintf("day-%d.svg", s.loadMultiple))); err != nil {
			return err
		}
	}
	b.results["day"] = days
	return nil
}

// simulateDay replays the day with each fleet. It returns the results and, for each autoscaled
// fleet, a chart series of the replica count.
func (s service) simulateDay(b *bench) (out []dayResult, lines []plot.Series) {
	requests := dayRequests(b.records, s.loadMultiple, sharingLevels[len(sharingLevels)-1], b.seed)
	out, lines = make([]dayResult, len(s.fixed)+len(s.targets)), make([]plot.Series, len(s.targets))
	parallelFor(len(out), func(i int) {
		if i < len(s.fixed) {
			f := scenario{requests: requests, policy: policies[len(policies)-1], replicas: s.fixed[i]}.run()
			out[i] = measureDay(fmt.Sprintf("%d replicas", s.fixed[i]), f)
			return
		}
		f, name := s.runAutoscaled(requests, s.targets[i-len(s.fixed)])
		out[i] = measureDay(name, f.fleet)
		line := &lines[i-len(s.fixed)]
		line.Name, line.Y = name, f.replicaHistory
		for minute := range f.replicaHistory {
			line.X = append(line.X, float64(minute)/60)
		}
	})
	fmt.Printf("\na day of %d requests; a replica takes %.0f s to start\n", len(requests), startupTime)
	for _, f := range out {
		fmt.Printf("%-28s TTFT p50 %.3f s, p99 %.3f s, of the worst hour %6.3f s, %6.0f GPU-hours\n", f.Fleet, f.TTFTP50, f.TTFTP99, f.WorstP99, f.DeviceHours)
	}
	return out, lines
}

// runAutoscaled replays requests on an autoscaled fleet. target is the desired number of concurrent
// requests per replica.
func (s service) runAutoscaled(requests []request, target float64) (f *autoscaledFleet, name string) {
	first := minReplicas * s.loadMultiple / loadMultiple // the load at midnight is above the daily minimum
	spec := &pb.ServiceSpec{ReplicasMin: minReplicas, ReplicasMax: 6 * int32(s.loadMultiple), Scale: &pb.ScaleSpec{Outstanding: target}}
	f = autoscale(newFleet(&llama70B, requests, 1, policies[len(policies)-1].newRouter), first, spec)
	f.run()
	return f, fmt.Sprintf("scaled, %.0f requests each", target)
}

const minReplicas = 3

func measureDay(name string, f *fleet) dayResult {
	m := measure(name, f, window{from: 0, to: secondsPerDay})
	worst := 0.0
	for hour := range 24 {
		worst = max(worst, measure(name, f, window{from: float64(hour) * 3600, to: float64(hour+1) * 3600}).TTFTP99)
	}
	return dayResult{Fleet: name, TTFTP50: m.TTFTP50, TTFTP99: m.TTFTP99, WorstP99: worst, DeviceHours: deviceHours(f, secondsPerDay)}
}

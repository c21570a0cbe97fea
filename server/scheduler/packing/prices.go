package packing

import "slices"

// Prices holds the scoring tables that ComputePrices derives from a workload mix and a fleet. A
// Prices value is immutable and safe to share.
type Prices struct {
	// Models holds the model names, in fleet order.
	Models []string
	// CPUPerDevice holds, by model, the mean millicores per device requested by the tasks that
	// accept the model. The value is 0 if no such task requests CPU.
	CPUPerDevice []float64
	// Price holds the scarcity of each model, from 0 to 1.
	Price []float64
	// Converged reports whether the linear program reached its optimum. If not, free shares have no
	// residual value and only the other terms affect the loss.
	Converged bool

	colocationValues  [][][]int64 // result of computeColocationValues
	residualValues    [][]int64   // by model and free thousandths, in billionths of a device
	fragmentation     *fragmentationTable
	prices            []int64   // Price times priceWeight, in billionths
	valuePerMillicore []float64 // by model: billionths of a device that one millicore serves; 0 ignores CPU
}

// ComputePrices computes the prices for a workload mix on a fleet, and resets mix.NeedsRefresh. The
// model sets of the shapes must use the fleet's model indexes. With an empty mix, all placements
// have the same loss.
func ComputePrices(mix *WorkloadMix, fleet Fleet) *Prices {
	fleet = fleet[:min(len(fleet), MaxModels)]
	shapes, arrivals := mix.takeWeightedShapes()
	p := &Prices{CPUPerDevice: cpuPerDeviceByModel(shapes, len(fleet)), Price: scarcityPrices(shapes, arrivals, fleet), fragmentation: newFragmentationTable(shapes, len(fleet)),
		colocationValues: computeColocationValues(shapes, arrivals, fleet, mix.Turnover()), prices: make([]int64, len(fleet)), valuePerMillicore: make([]float64, len(fleet)), residualValues: make([][]int64, len(fleet))}
	for m := range fleet {
		p.Models = append(p.Models, fleet[m].Name)
		p.prices[m] = toBillionths(priceWeight * p.Price[m])
		if p.CPUPerDevice[m] > 0 {
			p.valuePerMillicore[m] = DeviceValue / p.CPUPerDevice[m]
		}
	}
	classes := groupIntoClasses(shapes, fleet.presentModels())
	requested := 0.0
	for i := range classes {
		requested += classes[i].tasks * classes[i].devicesPerTask()
	}
	if requested <= 0 {
		p.Converged = true
		return p
	}
	for i := range classes {
		classes[i].tasks *= overloadFactor * fleet.totalDevices() / requested
	}
	lp := newLinearProgram(classes, fleet)
	p.Converged = lp.solve()
	if p.Converged {
		p.residualValues = lp.residualValues()
		addContiguousShareBonus(p.residualValues, mix.Turnover())
	}
	return p
}

// ModelIndex returns the fleet index of the named model, or -1 if the fleet had no such model.
func (p *Prices) ModelIndex(name string) int { return slices.Index(p.Models, name) }

// cpuPerDeviceByModel computes Prices.CPUPerDevice.
func cpuPerDeviceByModel(shapes []weightedShape, models int) []float64 {
	ratio := make([]float64, models)
	for m := range ratio {
		cpu, devices := 0.0, 0.0
		for i := range shapes {
			if s := &shapes[i].shape; s.GPUs > 0 && s.Models.Has(m) {
				cpu += shapes[i].share * float64(s.CPU)
				devices += shapes[i].share * float64(s.TotalShare()) / WholeDeviceShare
			}
		}
		if devices > 0 {
			ratio[m] = cpu / devices
		}
	}
	return ratio
}

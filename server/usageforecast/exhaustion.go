package usageforecast

// bisectionSteps is the number of iterations in the search for the time of exhaustion.
const bisectionSteps = 60

// PredictExhaustion returns the first time from now to horizon at which the upper bound of the usage
// exceeds capacity. ok is false if the upper bound is within capacity at both times.
func (s *Series) PredictExhaustion(capacity, now, horizon float64) (at float64, ok bool) {
	isOver := func(t float64) bool { return s.Predict(t).Hi > capacity }
	if isOver(now) {
		return now, true
	}
	// The bounds of a line are convex and the bounds of a staircase only rise, so the peak is at one end.
	if !isOver(horizon) {
		return 0, false
	}
	lo, hi := now, horizon
	for range bisectionSteps {
		mid := lo + (hi-lo)/2
		if isOver(mid) {
			hi = mid
		} else {
			lo = mid
		}
	}
	return hi, true
}

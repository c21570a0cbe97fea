package usageforecast

// Flat is a constant demand without uncertainty, like a static request.
type Flat float64

// Predict returns the constant.
func (f Flat) Predict(float64) Prediction {
	return Prediction{Mean: float64(f), Lo: float64(f), Hi: float64(f)}
}

// Growing is a demand that grows linearly, with a constant standard deviation.
type Growing struct {
	Intercept, Slope float64 // the value at time 0, and the growth per second
	Sigma            float64
}

// Predict returns the line's value at t, with its prediction interval.
func (g Growing) Predict(t float64) Prediction { return newPrediction(g.Intercept+g.Slope*t, g.Sigma) }

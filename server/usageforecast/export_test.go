package usageforecast

// PredictWithRequest is like Predict, but uses the job's request as the upper bound before warm-up.
// The comparison of forecast methods reserves the upper bound, so it needs a safe value from the start.
func (s *Series) PredictWithRequest(t, request float64) Prediction {
	p := s.Predict(t)
	if !s.IsWarmedUp() && !s.isActiveStaircase() {
		p.Hi = max(request, s.level.peak)
		p.Mean = min(p.Mean, p.Hi)
	}
	return p
}

//go:build race

package exec

// maxShimPeakBytes is the limit on a shim's peak memory. The limit is higher in race builds,
// because the test binary acts as the shim and the race detector multiplies its memory use.
const maxShimPeakBytes = 160 << 20

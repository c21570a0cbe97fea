//go:build !race

package exec

// maxShimPeakBytes is the limit on a shim's peak memory, however much its task prints. The test
// binary uses about 40 MiB as a shim on a busy machine. A shim that buffered its task's output
// would use hundreds of MiB.
const maxShimPeakBytes = 80 << 20

//go:build !(cgo && linux)

package nvidia

func runSimulatedNVMLChild() int { return 1 }

func serveProfile(string) int { return runSimulatedNVMLChild() }

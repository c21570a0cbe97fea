//go:build !(cgo && linux)

package nvidia

func runSimulatedNVMLChild() int { return 1 }

func serveNVMLForProfile(string) int { return runSimulatedNVMLChild() }

//go:build !(cgo && linux)

package nvidia

func playSimulation() int { return 1 }

func serveProfile(string) int { return playSimulation() }

package jobtest

import (
	"log/slog"
	"os"
	"testing"

	"llmos/agent/ondemand"
)

func TestMain(m *testing.M) {
	if len(os.Args) > 1 && os.Args[1] == ondemand.Subcommand {
		os.Exit(ondemand.Main(os.Args[2:]))
	}
	os.Exit(m.Run())
}

var discardLogger = slog.New(slog.DiscardHandler)

func failOnError(t testingT, err error) {
	if err != nil {
		t.Fatal(err)
	}
}

// scriptKilled is the panic that ends a generated script.
type scriptKilled struct{}

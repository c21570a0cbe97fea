package main

import (
	"flag"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"
)

func main() {
	only := flag.String("only", "", "run only the mutants whose name contains this text")
	flag.Parse()
	if err := checkMutants(*only); err != nil {
		fmt.Fprintln(os.Stderr, "mutants:", err)
		os.Exit(1)
	}
}

// checkMutants checks the selected mutants and prints one line for each.
func checkMutants(only string) error {
	root, err := os.Getwd()
	if err != nil {
		return err
	}
	all, err := loadMutants(root)
	if err != nil {
		return err
	}
	all = slices.DeleteFunc(all, func(m mutant) bool { return !strings.Contains(m.name, only) })
	if len(all) == 0 {
		return fmt.Errorf("no mutant name contains %q; the names are the file names in %s", only, mutantDir)
	}
	caught := 0
	passing := map[string]bool{}
	for _, m := range all {
		start := time.Now()
		if err := m.check(root, passing); err != nil {
			fmt.Printf("NOT CAUGHT  %s  %s %s\n%s\n%v\n", m.name, m.pkg, m.test, m.fault, err)
			continue
		}
		caught++
		fmt.Printf("caught  %-30s %3.0fs  %s %s\n", m.name, time.Since(start).Seconds(), m.pkg, m.test)
	}
	if caught < len(all) {
		return fmt.Errorf("%d of %d mutants were not caught", len(all)-caught, len(all))
	}
	fmt.Printf("%d of %d mutants were caught\n", caught, len(all))
	return nil
}

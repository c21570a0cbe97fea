// Command mutants checks that the unit tests detect known durability and safety faults. `make
// mutants` runs the command from the repository root.
//
// Each file in testdata describes one mutant:
//
//	fault: One sentence that describes the fault.
//	file: path/of/the/source.go
//	package: path/of/the/tested/package
//	test: TestName
//	-- old --
//	text that occurs exactly once in the source file
//	-- new --
//	replacement text
//
// The command compiles the test with `go test -overlay`, so the source tree does not change. A
// mutant is caught if the test passes without the mutation and fails with the mutation. A compile
// error or a skipped test does not count. A hang counts only if the mutant has a header such as
// "hang: 10s", which sets the test's timeout. With a header such as "seeds: 100", a simulation must
// find the mutant within that many seeds.
package main

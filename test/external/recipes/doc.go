// Package recipes runs the examples of docs/recipes.md with the real programs. `make e2e-mlflow` and
// `make e2e-recipes` install the programs and run the tests.
package recipes

// Package checkpoints tests that the unmodified savers of training frameworks resume correctly on
// nodes that share no files. Each test kills a rank inside a save and removes a node between two
// saves. The results must equal those of an uninterrupted run in a shared directory.
// `make e2e-checkpoints` installs the frameworks and runs the tests.
package checkpoints

// Package jobtest tests the saves and restores of whole jobs, and has no other code.
//
// The tests run real content Managers, Savers and Restorers with the real state machine, on a fake
// clock. They use only the exported API of those packages.
package jobtest

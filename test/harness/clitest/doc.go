// Package clitest holds the fake environment, the stub server and the example data that the tests of the CLI's packages share.
package clitest

// Package dirgen generates random directories, and compares a directory with its copy.
//
// The oracle is a plain copy, as `cp -a` makes. Rules lists the documented differences from such a copy.
// A test calls Create or Edit, reads the source with Rules.Expect, and passes the result and Read's listing of the
// copy to Diff.
package dirgen

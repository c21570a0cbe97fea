//go:build !cgo

package ncclplugin

import "errors"

// load always fails in a build without cgo.
func load(string) error {
	return errors.New("this llmos binary was built without cgo, so it cannot test the plugin")
}

//go:build !linux

package nvidia

import "errors"

func (f DeviceFile) exists(string) bool { return true }

func (f DeviceFile) create(string) error {
	return errors.New("creating device files is supported only on Linux")
}

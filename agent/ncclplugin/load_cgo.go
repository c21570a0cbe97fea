//go:build cgo

package ncclplugin

/*
#cgo LDFLAGS: -ldl
#include <dlfcn.h>
#include <stdlib.h>
#include <string.h>

// The message of dlerror belongs to the thread, so one C call both loads and copies the message.
static char *load(const char *name) {
	return dlopen(name, RTLD_NOW | RTLD_LOCAL) ? NULL : strdup(dlerror());
}
*/
import "C"

import (
	"errors"
	"unsafe"
)

// load opens a library with the flags that NCCL uses.
func load(library string) error {
	name := C.CString(library)
	defer C.free(unsafe.Pointer(name))
	message := C.load(name)
	if message == nil {
		return nil
	}
	defer C.free(unsafe.Pointer(message))
	return errors.New(C.GoString(message))
}

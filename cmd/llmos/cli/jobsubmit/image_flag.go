package jobsubmit

import (
	"os"

	"github.com/spf13/pflag"

	"llmos/proto/taskconventions"
)

// This file implements the --image flag. The value can be an image file relative to the working
// directory, which only the CLI can resolve.

// addImageFlag registers --image, which stores its value in dest.
func addImageFlag(f *pflag.FlagSet, dest *string, usage string) {
	f.Var((*imageFlagValue)(dest), "image", usage)
}

type imageFlagValue string

func (v *imageFlagValue) String() string { return string(*v) }

func (v *imageFlagValue) Type() string { return "string" }

// Set implements pflag.Value. It makes the relative path of an image file absolute.
func (v *imageFlagValue) Set(text string) error {
	*v = imageFlagValue(text)
	if !taskconventions.IsRelativeImageFile(text) {
		return nil
	}
	here, err := os.Getwd()
	if err != nil {
		return err
	}
	*v = imageFlagValue(taskconventions.ResolveImagePath(here, text))
	return nil
}

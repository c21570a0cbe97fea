package cli

import "llmos/proto/shellword"

func quoteShellWord(text string) string { return shellword.Quote(text) }
